package mtu_test

import (
	"fmt"
	"log"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// Derive a container's MTU and MSS from a path that carries 1500 bytes over IPv4.
func Example() {
	const path mtu.PathMTU = 1500
	plain, err := mtu.OverlayOf(path, mtu.IPv4)
	if err != nil {
		log.Fatal(err)
	}
	encrypted, err := mtu.OverlayOf(mtu.Sealed(path), mtu.IPv4)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("overhead:", mtu.Overhead(mtu.IPv4, 0))
	fmt.Println("MTU:", plain, "MSS:", mtu.MSSOf(plain, mtu.IPv4))
	fmt.Println("MTU with encryption:", encrypted)
	// Output:
	// overhead: 50
	// MTU: 1450 MSS: 1410
	// MTU with encryption: 1418
}
