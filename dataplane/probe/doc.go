// Package probe defines the wire format of path probes between VTEPs and their acknowledgements. They use the VXLAN
// port, so they follow the same path as data. The format keeps any VTEP from mistaking them for frames.
//
// All integers are big endian:
//
//	 0      0: the I flag (RFC 7348, section 5) is clear, and a VXLAN datagram without it is discarded
//	 1..7   6f 76 6c 70 72 62 31: reserved in a VXLAN header, whose receiver ignores them
//	 8      type: 1 probe, 2 acknowledgement, 3 train request, 4 test, 5 test answer, 6 rekey request, 7 withdrawal,
//	        8 request for a location, 9 location, 10 parcel
//	 9      0; in an acknowledgement the sum of 2 if both ends reassemble split datagrams, and 4 if the probe asked for that and came
//	        by a TLS connection
//	10..11  size of the outer IP packet with its IP header, as a probe was sent or as it arrived
//	12..15  key: the first 4 bytes of SHA-256 of the key
//	16..23  nonce: random per probe, echoed by the acknowledgement; the flow in a train request or withdrawal;
//	        the old key's index in a rekey request
//	24..39  sender: the address that identifies the sending node
//	40..55  observed: in an acknowledgement, the probe's source address; in a location, the subject's outside address;
//	        in a probe the sum of 1 if the sender takes batches, 2 if it reassembles, and 4 if it asks whether the probe comes by TLS
//	56..71  tag: HMAC-SHA-256 of all other bytes, truncated to 16 bytes (RFC 2104, section 5)
//	72..    padding: zeros in a probe, arbitrary in a test and its answer
//
// Types 8 and 9 have two fields in place of padding:
//
//	72..87  subject: the address that identifies the node in question
//	88..89  in a location, the subject's outside port
//
// A parcel has the address that identifies its receiver in bytes 72..87, and then its content.
//
// A test and its answer can also be wrapped in a VXLAN frame with VNI 0, to detect an underlay that treats real VXLAN
// differently.
//
// A sender that takes batches accepts small TCP frames with padding, on any source port. Older releases ignore the observed
// field of a probe, and send 0.
//
// A train request asks the VTEP that sends a UDP flow to batch its datagrams with UDP GSO. A withdrawal cancels the
// request early. Older releases ignore both as malformed probes. A rekey request tells a VTEP that the receiver does
// not have its encryption key.
//
// Addresses are 16 bytes long. IPv4 addresses are IPv4-mapped (RFC 4291, section 2.5.5.2).
//
// vtep/pathmtu decides when to probe, which probes to answer and how to interpret the results.
//
// Everything here is a pure function of its arguments and safe for concurrent use; no goroutines. A Keys is
// never changed once made. The package imports nothing of this module, and takes nonces from its caller.
package probe
