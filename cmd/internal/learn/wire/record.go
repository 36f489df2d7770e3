package wire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	socketName = "wire.sock"
	// round is the interval for reading the taps. A query also triggers a read, so results are never stale.
	round = 500 * time.Millisecond
	// slowRound is that time while queues overflow: the recorder keeps only samples then, and fewer cost less.
	slowRound = 2 * time.Second
	// ioTimeout is how long the recorder and its clients wait for each other.
	ioTimeout = 30 * time.Second
)

// Record records the VXLAN datagrams on all underlay links of a lab until ctx ends. It keeps the latest in memory, and serves
// them on a socket in dir, which must exist. The socket appears once all links are being recorded: see Await.
func Record(ctx context.Context, lab *testbed.Lab, dir string) error {
	var r recorder
	defer r.close()
	if err := r.open(lab); err != nil {
		return err
	}
	path := filepath.Join(dir, socketName)
	_ = os.Remove(path) // of a recorder that was killed; if it stays, Listen says so
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return fmt.Errorf("serve the recording: %w", err)
	}
	defer listener.Close()
	defer context.AfterFunc(ctx, func() { listener.Close() })()
	for {
		wait := round
		if slices.Contains(r.overflowed[:], true) {
			wait = slowRound
		}
		_ = listener.SetDeadline(time.Now().Add(wait)) // if it is closed, Accept says so
		client, err := listener.Accept()
		if err == nil {
			err = r.answer(client)
		} else if errors.Is(err, os.ErrDeadlineExceeded) {
			err = r.read()
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// recorder feeds a journal from the taps.
type recorder struct {
	taps       []*tap
	journal    journal
	early      []Sighting  // held over for the next round
	overflowed [lanes]bool // in the last round
}

func (r *recorder) open(lab *testbed.Lab) error {
	links := map[*testbed.Namespace][]string{}
	for _, h := range lab.Hosts() {
		links[&h.Namespace] = []string{uplink}
		if router := lab.Router(); router != nil {
			links[router] = append(links[router], h.Name())
		}
	}
	for ns, devices := range links {
		for l := range lanes {
			t, err := openTap(ns, devices, l)
			if err != nil {
				return err
			}
			r.taps = append(r.taps, t)
		}
	}
	return nil
}

func (r *recorder) close() {
	for _, t := range r.taps {
		t.close()
	}
}

// read is one round. It hands the journal the frames of all taps in the order of their times.
func (r *recorder) read() error {
	start := time.Now()
	var seen []Sighting
	var overflowed, gaps [lanes]bool
	for _, t := range r.taps {
		var dropped bool
		var err error
		seen, dropped, err = t.drain(seen)
		if err != nil {
			return err
		}
		overflowed[t.lane] = overflowed[t.lane] || dropped
	}
	for l := range lanes {
		gaps[l] = overflowed[l] || r.overflowed[l] // the queues were emptied one after the other
	}
	// A frame that passed during this round may have an earlier hop in a tap that was read already.
	due := r.early
	r.early, r.overflowed = nil, overflowed
	for _, s := range seen {
		if s.Time.After(start) {
			r.early = append(r.early, s)
		} else {
			due = append(due, s)
		}
	}
	slices.SortStableFunc(due, func(a, b Sighting) int { return a.Time.Compare(b.Time) })
	r.journal.update(due, gaps)
	return nil
}

func (r *recorder) answer(client net.Conn) error {
	defer client.Close()
	if err := r.read(); err != nil {
		return err
	}
	_ = client.SetDeadline(time.Now().Add(ioTimeout))
	_ = json.NewEncoder(client).Encode(r.journal.datagrams) // a client that fails harms only itself
	return nil
}

// Recorded returns what the recorder in dir holds now, the oldest datagram first.
func Recorded(ctx context.Context, dir string) ([]*Datagram, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", filepath.Join(dir, socketName))
	if err != nil {
		return nil, fmt.Errorf("reach the recorder: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_ = conn.SetDeadline(time.Now().Add(ioTimeout)) // if it is closed, Decode says so
	var all []*Datagram
	if err := json.NewDecoder(conn).Decode(&all); err != nil {
		return nil, fmt.Errorf("read the recording: %w", err)
	}
	return all, nil
}

// Await waits until the recorder in dir records, or until ctx ends.
func Await(ctx context.Context, dir string) error {
	for {
		_, err := Recorded(ctx, dir)
		if err == nil || !loop.Sleep(ctx, 5*time.Millisecond) {
			return err
		}
	}
}
