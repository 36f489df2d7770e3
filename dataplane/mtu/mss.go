package mtu

import (
	"fmt"

	"github.com/overlayd/overlayd/dataplane/header"
)

// MinMSS is the smallest MSS that can be configured for a network, in bytes. Linux treats any lower value as 88
// (TCP_MIN_MSS). The standards set no minimum. The default MSS of 536 follows from the 576 bytes that every host
// accepts (RFC 791, section 3.1; RFC 879; RFC 9293, section 3.7.1), and the minimum MTU of 68 leaves 28 (RFC 791,
// section 3.2).
const MinMSS MSS = 88

// CheckMSS validates a configured MSS in bytes. If fixed, the configured MTU, is not 0, a full IPv4 segment must fit in
// it. The caller adds the name of the setting to the error.
func CheckMSS(mss int64, fixed OverlayMTU) error {
	most := MSSOf(OverlayMTU(header.MaxIPPacket-Overhead(IPv4, 0)), IPv4) // IPv4 has the smaller overhead
	if mss < int64(MinMSS) || mss > int64(most) {
		return fmt.Errorf("%d is out of range: choose from %d to %d, or leave it out to follow the paths", mss, MinMSS, most)
	}
	if fits := MSSOf(fixed, IPv4); fixed != 0 && mss > int64(fits) {
		return fmt.Errorf("%d does not fit: an mtu of %d leaves %d; choose at most that, or leave it out", mss, fixed, fits)
	}
	return nil
}
