package kerneldrops

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// FailedCall stands for the calls of connect, sendto and sendmsg that the kernel has refused for one destination. It builds no packet
// for them, so no device and no drop shows them.
type FailedCall struct {
	Namespace uint64 // the inode of the socket's network namespace
	Stream    bool   // the socket is of the type SOCK_STREAM; otherwise SOCK_DGRAM
	To        netip.AddrPort
	Count     uint64
}

// routingErrors are what a socket reports for a missing route, and for the route types unreachable, prohibit and blackhole.
func routingErrors() []unix.Errno {
	return []unix.Errno{unix.ENETUNREACH, unix.EHOSTUNREACH, unix.EACCES, unix.EINVAL}
}

// CallTracer counts the calls that fail for lack of a route, in all network namespaces. Every system call of the machine takes a
// little longer while it is open.
type CallTracer struct {
	calls    *ebpf.Map
	attached link.Link
}

// OpenCalls starts to count. It has the needs of Open.
func OpenCalls() (*CallTracer, error) {
	l, err := readCallLayout()
	if err != nil {
		return nil, err
	}
	calls, err := newMap(&ebpf.MapSpec{
		Name: "failed_calls", Type: ebpf.Hash, KeySize: uint32(unsafe.Sizeof(callKey{})), ValueSize: 8, MaxEntries: maxFlows,
	})
	if err != nil {
		return nil, err
	}
	attached, err := attach("overlayd_calls", "sys_exit", callInstructions(l, routingErrors(), calls))
	if err != nil {
		calls.Close()
		return nil, fmt.Errorf("tracing system calls: %w", err)
	}
	return &CallTracer{calls, attached}, nil
}

// Finish removes the program from the kernel, and returns what it has counted.
func (t *CallTracer) Finish() (all []FailedCall) {
	t.attached.Close()
	defer t.calls.Close()
	var (
		key   callKey
		count uint64
	)
	for entries := t.calls.Iterate(); entries.Next(&key, &count); {
		if key.Type != unix.SOCK_STREAM && key.Type != unix.SOCK_DGRAM {
			continue
		}
		to := netip.AddrFrom16(key.Address).Unmap()
		if key.Family == unix.AF_INET {
			to = netip.AddrFrom4([4]byte(key.Address[:]))
		}
		all = append(all, FailedCall{
			Namespace: uint64(key.Namespace),
			Stream:    key.Type == unix.SOCK_STREAM,
			To:        netip.AddrPortFrom(to, binary.BigEndian.Uint16(key.Port[:])),
			Count:     count,
		})
	}
	return all
}

// callLayout is what the program needs to know about the running kernel. Offsets are in bytes.
type callLayout struct {
	number, first, second, fifth int32   // in struct pt_regs: the number of the call, and its arguments
	descriptors                  []int32 // the pointers from a task to its array of files

	fileSocket, socketType, socketSock, sockNet, netInode int32
}

func readCallLayout() (*callLayout, error) {
	k, err := loadTypes()
	if err != nil {
		return nil, err
	}
	l := &callLayout{
		descriptors: []int32{k.need("task_struct.files"), k.need("files_struct.fdt"), k.need("fdtable.fd")},
		fileSocket:  k.need("file.private_data"),
		socketType:  k.need("socket.type"),
		socketSock:  k.need("socket.sk"),
		sockNet:     k.need("sock_common.skc_net.net"),
		netInode:    k.need("net.ns.inum"),
	}
	switch runtime.GOARCH {
	case "amd64":
		l.number, l.first = k.need("pt_regs.orig_ax"), k.need("pt_regs.di")
		l.second, l.fifth = k.need("pt_regs.si"), k.need("pt_regs.r8")
	case "arm64": // the result has replaced the first argument
		const register = 8
		l.number, l.first = k.need("pt_regs.syscallno"), k.need("pt_regs.orig_x0")
		l.second, l.fifth = k.need("pt_regs.regs")+register, k.need("pt_regs.regs")+4*register
	default:
		return nil, errors.New("the arguments of system calls are not known for " + runtime.GOARCH)
	}
	return l, k.missing
}
