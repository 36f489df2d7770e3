package kube

import (
	"crypto/sha512"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
)

// probeShaping tries what the plugin bandwidth needs, in a network namespace of its own. On a kernel that lacks any of it, the
// plugin would keep pods with bandwidth annotations from starting.
func probeShaping() error {
	return osthread.Disposable(func() error {
		if err := osthread.NewNetwork(); err != nil {
			return fmt.Errorf("create a network namespace: %w", err)
		}
		return shape()
	})
}

func shape() error {
	ifb := &netlink.Ifb{LinkAttrs: netlink.LinkAttrs{Name: "probe"}}
	if err := netlink.LinkAdd(ifb); err != nil {
		return fmt.Errorf("use the kernel module ifb: %w", err)
	}
	root := netlink.QdiscAttrs{LinkIndex: ifb.Index, Parent: netlink.HANDLE_ROOT}
	if err := netlink.QdiscAdd(&netlink.Tbf{QdiscAttrs: root, Rate: 1 << 20, Limit: 1 << 20, Buffer: 1 << 20}); err != nil {
		return fmt.Errorf("use the kernel module sch_tbf: %w", err)
	}
	ingress := netlink.QdiscAttrs{LinkIndex: ifb.Index, Parent: netlink.HANDLE_INGRESS, Handle: netlink.MakeHandle(0xffff, 0)}
	if err := netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: ingress}); err != nil {
		return fmt.Errorf("use the kernel module sch_ingress: %w", err)
	}
	all := netlink.FilterAttrs{LinkIndex: ifb.Index, Parent: ingress.Handle, Priority: 1, Protocol: unix.ETH_P_ALL}
	if err := netlink.FilterAdd(&netlink.U32{FilterAttrs: all, Actions: []netlink.Action{netlink.NewMirredAction(ifb.Index)}}); err != nil {
		return fmt.Errorf("use the kernel modules cls_u32 and act_mirred: %w", err)
	}
	return nil
}

// shapers returns the names that the plugin gives to the ifb devices of running pods.
func shapers() (names []string) {
	for _, l := range leases(leaseDir) {
		names = append(names, fmt.Sprintf("bwp%.6x", sha512.Sum512([]byte(l.network+l.sandbox()))))
	}
	return names
}

// removeShapers deletes those devices. Unlike a veth, they outlast their pods once the plugin is gone.
func removeShapers(names []string) (err error) {
	for _, name := range names {
		if l, missing := netlink.LinkByName(name); missing == nil {
			err = errors.Join(err, netlink.LinkDel(l))
		}
	}
	return err
}
