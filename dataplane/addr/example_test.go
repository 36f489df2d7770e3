package addr_test

import (
	"fmt"
	"log"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// Parse a MAC address and a VNI from user input.
func Example() {
	mac, err := addr.ParseMAC("01:00:5E:00:00:FB")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(mac, "multicast:", mac.IsMulticast())

	_, err = addr.ParseVNI("16777216")
	fmt.Println(err)
	// Output:
	// 01:00:5e:00:00:fb multicast: true
	// VNI 16777216 is out of range: choose a number from 1 to 16777215 (24 bits, RFC 7348)
}
