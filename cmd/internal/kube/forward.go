package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/internal/firewall"
)

const (
	nodeRoot       = "/proc/1/root"
	forwardEvery   = 5 * time.Second
	forwardComment = "overlayd-pods"
)

// forwardChain accepts the pods in a FORWARD chain whose policy is DROP, as Docker and ufw set it. The rules come last, so those of
// operators and policy controllers still apply.
type forwardChain struct {
	checked time.Time
	err     error
}

func forwardChains() (*firewall.Ruleset, error) {
	return firewall.Read(func(c *firewall.Chain) bool {
		return c.Name == "FORWARD" && c.Table.Name == "filter" && c.Iptables() != ""
	})
}

func (f *forwardChain) open(ctx context.Context, subnets []netip.Prefix, log *slog.Logger) error {
	if time.Since(f.checked) < forwardEvery {
		return f.err
	}
	rules, err := forwardChains()
	if f.checked, f.err = time.Now(), err; err != nil {
		return err
	}
	for _, c := range rules.Chains {
		for _, subnet := range subnets {
			if !c.Sees(subnet.Addr()) || !c.DropsByPolicy() {
				continue
			}
			for _, end := range []string{"-s", "-d"} {
				rule := []string{"FORWARD", end, subnet.String(), "-m", "comment", "--comment", forwardComment, "-j", "ACCEPT"}
				if _, err := iptables(ctx, c, "-C", rule...); err == nil {
					continue
				}
				if _, err := iptables(ctx, c, "-A", rule...); err != nil {
					f.err = &problem{"ForwardDrops", "the policy of the chain FORWARD drops the packets of pods, and the agent cannot add a rule: " + err.Error(),
						fmt.Sprintf("install iptables on the node, or accept packets from and to %v there", subnet)}
					return f.err
				}
				log.Info("accepted pods in a chain whose policy is DROP", "rule", strings.Join(rule, " "))
			}
		}
	}
	return nil
}

// closeForward removes the rules of forwardChain.
func closeForward(ctx context.Context) error {
	rules, err := forwardChains()
	if err != nil {
		return err
	}
	for _, c := range rules.Chains {
		list, _ := iptables(ctx, c, "-S", "FORWARD") // a node without iptables has got no rules
		for line := range strings.Lines(list) {
			if words := strings.Fields(line); slices.Contains(words, forwardComment) {
				_, failed := iptables(ctx, c, "-D", words[1:]...)
				err = errors.Join(err, failed)
			}
		}
	}
	return err
}

// iptables runs the node's own program for a chain, because another version may write rules that the node's cannot read.
func iptables(ctx context.Context, c *firewall.Chain, command string, args ...string) (string, error) {
	name := strings.TrimSuffix(c.Iptables(), "-legacy")
	for _, program := range []string{name + map[bool]string{true: "-legacy", false: "-nft"}[c.Table.Legacy], name} {
		for _, dir := range []string{"/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin"} {
			if _, err := os.Lstat(filepath.Join(nodeRoot, dir, program)); err != nil {
				continue
			}
			cmd := exec.CommandContext(ctx, filepath.Join(dir, program), append([]string{"-w", command}, args...)...)
			cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Chroot: nodeRoot}
			out, err := cmd.CombinedOutput()
			if err != nil {
				err = fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(out))
			}
			return string(out), err
		}
	}
	return "", fmt.Errorf("the node has no %s", name)
}
