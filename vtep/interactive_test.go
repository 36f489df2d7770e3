package vtep

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/vtep/internal/throttle"
)

func ipv4Frame() *frametest.Builder {
	return frametest.Ethernet(frametest.MAC(1), frametest.MAC(2)).IPv4(frametest.IP4(1), frametest.IP4(2))
}

func TestConnectionOf(t *testing.T) {
	request, _ := connectionOf(ipv4Frame().TCP(40000, 80).Payload(10).Bytes())
	for name, c := range map[string]struct {
		frame      []byte
		same, data bool
	}{
		"the reply":          {ipv4Frame().TCP(80, 40000).Payload(10).Bytes(), true, true},
		"an acknowledgement": {ipv4Frame().TCP(80, 40000).Bytes(), true, false},
		"another connection": {ipv4Frame().TCP(80, 40001).Payload(10).Bytes(), false, true},
		"a ping":             {ipv4Frame().ICMP(8, 0, 1, 1).Bytes(), false, true},
		"ARP":                {frametest.ARPRequest(frametest.MAC(1), frametest.IP4(1), frametest.IP4(2)).Bytes(), false, false},
		"a truncated frame":  {ipv4Frame().TCP(80, 40000).Bytes()[:36], false, false},
	} {
		connection, data := connectionOf(c.frame)
		if same := connection == request; same != c.same || data != c.data {
			t.Errorf("%s: the same connection is %v and data is %v, want %v and %v", name, same, data, c.same, c.data)
		}
	}
}

// contendedThread is preempted all the time, and counts its sleeps.
type contendedThread struct{ preemptions, sleeps int64 }

func (c *contendedThread) Preemptions() int64  { c.preemptions += 1000; return c.preemptions }
func (c *contendedThread) Sleep(time.Duration) { c.sleeps++ }

// hold shows the worker a request from and to a port, beside a transfer. It dates both ahead, so that the hold does not expire.
func (s *stepped) hold(port uint16) *contendedThread {
	now, thread := s.env.now()+int64(time.Minute), new(contendedThread)
	before := now - int64(60*time.Millisecond)
	s.throttle = throttle.New(thread, s.env.now)
	s.trigger.Bulk(before)
	s.throttle.Bulk(before, 0)
	s.throttle.Bulk(now, 0)

	request, batch := ipv4Frame().UDP(port, port).Payload(10).Bytes(), gro.New(gro.Kinds{})
	var p frame.Parsed
	p.Parse(request)
	batch.Add(request, &p, gso.Complete)
	s.findRequests([]forward.Delivery{{Items: batch.Items()}}, now)
	if s.throttle.Hold(now) == 0 {
		s.t.Fatal("the request began no hold")
	}
	return thread
}

// A transfer waits for the reply to a request. A large reply does not wait for itself.
func TestReplyEndsTheHold(t *testing.T) {
	for _, size := range []int{100, 50 * 1000} {
		s := newStepped(t)
		transfer, reply := s.flow(1001, 0), s.flow(1002, 0)
		s.hold(1002)
		transfer(50 * 1000)
		s.step()
		if s.queue.Empty() {
			t.Fatal("the transfer did not wait")
		}
		reply(size)
		s.step()
		if hold := s.throttle.Hold(s.env.now()); hold > 0 {
			t.Errorf("after a reply of %d bytes, the hold lasts another %v", size, hold)
		}
	}
}

// A lane that has no room in the queue stays readable, so the worker cannot sleep in its wait.
func TestWorkerSleepsBesideAFullLane(t *testing.T) {
	s := newStepped(t)
	transfer, thread := s.flow(1001, 0), s.hold(1002)
	for range 50 {
		transfer(50 * 1000)
	}
	for range 50 {
		s.step()
	}
	if thread.sleeps == 0 {
		t.Error("the worker did not sleep during the hold")
	}
}
