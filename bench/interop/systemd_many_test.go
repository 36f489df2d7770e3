//go:build soak

package interop

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestRestartWithManyNetworks loses no packet with 200 networks and 8 workers, also on a host whose store be8732c has filled.
// Every second network is encrypted, so its packets need the daemon.
//
//test:alone
func TestRestartWithManyNetworks(t *testing.T) {
	if os.Getenv("OVERLAYD_TEST_BOOTED") == "" {
		linktest.Root(t)
		old, err := buildThird()
		linktest.Must(t, err)
		bootSystemd(t, old.overlayd)
		return
	}
	linktest.Lock(t)
	s := startService(t)
	install := func(program string) {
		s.sh("ln -sf " + program + " /usr/local/bin/overlayd; systemctl restart overlayd")
		s.awaitTraffic()
	}
	s.sh(`printf 'data_dir: /var/lib/overlayd\nqueues: 8\n' >/etc/overlayd/overlayd.yaml`)
	install("/out/older")
	const networks = 198 // and the two of startService
	for i := range networks {
		s.sh(fmt.Sprintf(`ip netns add near%d; ip netns add far%[1]d; overlayctl network create net%[1]d --subnet 10.64.%[1]d.0/24 --encrypted=%v
overlayctl endpoint add net%[1]d --netns near%[1]d --ip 10.64.%[1]d.200
overlayctl --socket /run/peer.sock endpoint add net%[1]d --netns far%[1]d --ip 10.64.%[1]d.201`, i, i%2 == 0))
	}
	await := func(i int) {
		s.await(fmt.Sprintf("nsenter --net=/run/netns/near%d ping -c 1 -W 1 10.64.%[1]d.201", i))
	}
	awaitAll := func() {
		for i := range networks {
			await(i)
		}
	}
	install("/out/overlayd")
	awaitAll()
	if out := s.sh("overlayctl status"); strings.Contains(out, "descriptor store") {
		t.Fatal(out)
	}
	var near, far []*net.UDPConn
	for i := range networks {
		near = append(near, s.dial(fmt.Sprint("near", i), 7000, subnetAddr(i, 201)+":7000"))
		far = append(far, s.dial(fmt.Sprint("far", i), 7000, subnetAddr(i, 200)+":7000"))
	}
	s.restarts(5, true, inTurn("out of all networks", near, far), inTurn("into all networks", far, near))

	install("/out/older")
	awaitAll()
	install("/out/overlayd")
	begin := time.Now()
	s.sh("systemctl stop overlayd")
	t.Logf("the stop takes %v", time.Since(begin).Round(time.Millisecond))
	// That stop came before the daemon had taken over all networks. The plain ones forward without it.
	for i := 1; i < networks; i += 2 {
		await(i)
	}
}

// inTurn returns a stream that uses one pair of sockets after the other.
func inTurn(name string, from, to []*net.UDPConn) *numbered {
	n := &numbered{name: name, rate: 1000, seen: map[uint32]int{}}
	n.send = func(i uint32) error {
		_, err := from[int(i)%len(from)].Write(binary.BigEndian.AppendUint32(nil, i))
		return err
	}
	for _, c := range to {
		go func() {
			for b := make([]byte, 4); ; n.got(binary.BigEndian.Uint32(b)) {
				if _, err := c.Read(b); err != nil {
					return
				}
			}
		}()
	}
	return n
}
