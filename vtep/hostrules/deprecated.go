package hostrules

import (
	"github.com/google/nftables/expr"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Is matches a meta value of the packet.
func Is(key expr.MetaKey, value []byte) []expr.Any { return nft.Meta(key, value...) }

// Device pads the name of a device to the length that nftables compares.
func Device(name string) []byte { return nft.DeviceName(name) }

// Verdict ends a rule.
func Verdict(kind expr.VerdictKind) []expr.Any { return nft.Verdict(kind) }
