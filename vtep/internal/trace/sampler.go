package trace

import (
	"encoding/binary"
	"errors"
	"math"

	"golang.org/x/sys/unix"
)

const (
	sampleLen    = 96      // bytes; includes the ports after the longest IPv4 header
	sampleTarget = 50      // frames in one read
	sampleBuffer = 2 << 20 // bytes
)

// sampler receives a random sample of the incoming frames of a namespace, or all of them under light traffic. A classic
// socket filter selects them, so it needs no eBPF. A nil sampler returns nothing.
type sampler struct {
	fd    int
	every uint32 // sampling interval in frames
}

type sample struct {
	frame  [sampleLen]byte
	length int
}

func openSampler() (*sampler, error) {
	all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all))
	if err != nil {
		return nil, err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, sampleBuffer) // a smaller one gives fewer samples
	return &sampler{fd, 1}, nil
}

// read returns the queued samples and their weight, and adapts the sampling rate to the traffic.
func (s *sampler) read() (out []sample, weight float64) {
	if s == nil {
		return nil, 0
	}
	for range 100 * sampleTarget {
		var one sample
		n, _, err := unix.Recvfrom(s.fd, one.frame[:], unix.MSG_TRUNC)
		if err != nil {
			break
		}
		one.length = n
		out = append(out, one)
	}
	frames := float64(len(out))
	if stats, err := unix.GetsockoptTpacketStats(s.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil {
		frames += float64(stats.Drops)
	}
	frames *= float64(s.every)
	if every := max(1, uint32(frames/sampleTarget)); every > 2*s.every || every <= s.every/2 {
		s.draw(max(every, s.every/2))
	}
	return out, frames / float64(max(1, len(out)))
}

func (s *sampler) draw(every uint32) {
	const random = 1<<32 - 0x1000 + 56 // SKF_AD_OFF + SKF_AD_RANDOM
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: random},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: math.MaxUint32 / every, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32}, // whole, so that its length is known
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	filter := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	if unix.SetsockoptSockFprog(s.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter) == nil {
		s.every = every
	}
}

func (s *sampler) close() {
	if s != nil {
		unix.Close(s.fd)
	}
}
