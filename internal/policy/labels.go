package policy

import "strings"

// MaxLabel bounds the key and the value of a label outside Kubernetes, in bytes.
const MaxLabel = 255

const labelBytes = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_./@+-"

// IsLabel reports whether the policy of a bridged network can name a label. Its syntax has no quotes.
func IsLabel(key, value string) bool {
	validStart := key != "" && !strings.ContainsAny(key[:1], "./@+-")
	return validStart && max(len(key), len(value)) <= MaxLabel && strings.Trim(key+value, labelBytes) == ""
}
