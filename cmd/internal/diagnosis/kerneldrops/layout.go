package kerneldrops

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/cpu"
)

// layout is what the program needs to know about the running kernel. Offsets are in bytes, and absent where a field is optional
// and missing.
type layout struct {
	arguments int // of the tracepoint: skb and location, then the reason (Linux 5.17) and the receiving socket (6.11)
	reasons   map[uint32]string

	skbDev, skbSock, skbRoute, skbIngress, skbProtocol, skbLen, skbMark int32
	skbHead, skbMAC, skbNetwork, skbConn                                int32
	skbType, skbTypeShift                                               int32 // pkt_type has three bits

	devNet, devIndex, devName, sockNet, routeDev, netInode, connStatus int32
}

const absent = -1

// kernelTypes looks up fields in the kernel's BTF, and remembers those that it lacks.
type kernelTypes struct {
	spec    *btf.Spec
	missing error
}

func loadTypes() (*kernelTypes, error) {
	spec, err := btf.LoadKernelSpec()
	if err != nil {
		return nil, fmt.Errorf("reading the kernel's types, which needs CONFIG_DEBUG_INFO_BTF: %w", err)
	}
	return &kernelTypes{spec: spec}, nil
}

func (k *kernelTypes) need(path string) int32 {
	bits, ok := offset(k.spec, path)
	if !ok {
		k.missing = errors.Join(k.missing, fmt.Errorf("the kernel's BTF has no field %s", path))
	}
	return int32(bits.Bytes())
}

func readLayout() (*layout, error) {
	k, err := loadTypes()
	if err != nil {
		return nil, err
	}
	spec, need := k.spec, k.need
	optional := func(path string) int32 {
		if bits, ok := offset(spec, path); ok {
			return int32(bits.Bytes())
		}
		return absent
	}
	l := &layout{
		arguments: arguments(spec), reasons: reasons(spec),
		skbDev: need("sk_buff.dev"), skbSock: need("sk_buff.sk"), skbRoute: need("sk_buff._skb_refdst"),
		skbIngress: need("sk_buff.skb_iif"), skbProtocol: need("sk_buff.protocol"), skbLen: need("sk_buff.len"),
		skbMark: need("sk_buff.mark"), skbHead: need("sk_buff.head"), skbMAC: need("sk_buff.mac_header"),
		skbNetwork: need("sk_buff.network_header"), skbConn: optional("sk_buff._nfct"), skbType: need("sk_buff.pkt_type"),
		devNet: need("net_device.nd_net.net"), devIndex: need("net_device.ifindex"), devName: need("net_device.name"),
		sockNet: need("sock_common.skc_net.net"), routeDev: need("dst_entry.dev"), netInode: need("net.ns.inum"),
		connStatus: optional("nf_conn.status"),
	}
	bits, _ := offset(spec, "sk_buff.pkt_type")
	l.skbTypeShift = int32(bits % 8)
	if cpu.IsBigEndian {
		l.skbTypeShift = 8 - 3 - l.skbTypeShift
	}
	if l.arguments < 2 {
		k.missing = errors.Join(k.missing, errors.New("the kernel has no tracepoint kfree_skb"))
	}
	return l, k.missing
}

// offset finds a field by a path such as "net.ns.inum", which begins with the name of a struct.
func offset(spec *btf.Spec, path string) (btf.Bits, bool) {
	names := strings.Split(path, ".")
	candidates, _ := spec.AnyTypesByName(names[0])
	for _, t := range candidates {
		if bits, ok := member(t, names[1:]); ok {
			return bits, true
		}
	}
	return 0, false
}

func member(t btf.Type, names []string) (btf.Bits, bool) {
	if len(names) == 0 {
		return 0, true
	}
	var members []btf.Member
	switch t := btf.UnderlyingType(t).(type) {
	case *btf.Struct:
		members = t.Members
	case *btf.Union:
		members = t.Members
	}
	for _, m := range members {
		rest := names
		if m.Name == names[0] {
			rest = names[1:]
		} else if m.Name != "" {
			continue
		}
		if bits, ok := member(m.Type, rest); ok {
			return m.Offset + bits, true
		}
	}
	return 0, false
}

func arguments(spec *btf.Spec) int {
	var handler *btf.Typedef
	if spec.TypeByName("btf_trace_kfree_skb", &handler) != nil {
		return 0
	}
	if pointer, ok := handler.Type.(*btf.Pointer); ok {
		if function, ok := pointer.Target.(*btf.FuncProto); ok {
			return len(function.Params) - 1 // the first is the handler's own data
		}
	}
	return 0
}

// reasons returns the names of the drop reasons. Their numbers differ between kernels.
func reasons(spec *btf.Spec) map[uint32]string {
	names := map[uint32]string{}
	add := func(spec *btf.Spec, name string) {
		var enum *btf.Enum
		if spec.TypeByName(name, &enum) != nil {
			return
		}
		for _, v := range enum.Values {
			if _, taken := names[uint32(v.Value)]; !taken && !strings.HasPrefix(v.Name, "__") {
				names[uint32(v.Value)] = strings.Clone(strings.TrimPrefix(v.Name, "SKB_DROP_REASON_"))
			}
		}
	}
	add(spec, "skb_drop_reason")
	add(spec, "qdisc_drop_reason")
	add(spec, "ovs_drop_reason")
	if module, err := os.Open("/sys/kernel/btf/openvswitch"); err == nil {
		defer module.Close()
		if split, err := btf.LoadSplitSpecFromReader(module, spec); err == nil {
			add(split, "ovs_drop_reason")
		}
	}
	return names
}
