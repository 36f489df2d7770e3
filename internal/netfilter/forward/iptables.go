package forward

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// ErrNoIptables means that the host lacks the program for a table that needs a change.
var ErrNoIptables = errors.New("the host has no iptables")

// iptablesTime limits one run, including the wait for the lock of iptables-legacy.
const iptablesTime = 10 * time.Second

// iptables runs the host's own programs for one table, because another version may write rules that the host's cannot read.
type iptables struct {
	root    string // "" = that of this process
	program string // the path of iptables or one of its variants, below root
}

// findIptables returns the program for the family and the backend of a table.
func findIptables(ctx context.Context, root string, t *firewall.Table) (iptables, error) {
	name, backend := "iptables", "-nft"
	if t.Family == nftables.TableFamilyIPv6 {
		name = "ip6tables"
	}
	if t.Legacy {
		backend = "-legacy"
	}
	dirs := []string{"/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin"}
	if root == "" {
		dirs = append(filepath.SplitList(os.Getenv("PATH")), dirs...)
	}
	for _, program := range []string{name + backend, name} {
		for _, dir := range dirs {
			i := iptables{root, filepath.Join(dir, program)}
			if _, err := os.Lstat(root + i.program); err != nil || !filepath.IsAbs(dir) {
				continue
			}
			if program != name {
				return i, nil
			}
			if version, err := i.run(ctx, "", "", "--version"); err == nil && strings.Contains(version, "nf_tables") != t.Legacy {
				return i, nil
			}
		}
	}
	return iptables{}, fmt.Errorf("%w for the rules of %s%s", ErrNoIptables, name, backend)
}

func (i iptables) list(ctx context.Context) (listing, error) {
	text, err := i.run(ctx, "", "", "-w", "-S")
	return parseListing(text), err
}

// commit runs the commands as one transaction.
func (i iptables) commit(ctx context.Context, commands []string) error {
	_, err := i.run(ctx, "-restore", "*filter\n"+strings.Join(commands, "\n")+"\nCOMMIT\n", "-w", "--noflush")
	return err
}

func (i iptables) run(ctx context.Context, suffix, input string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, iptablesTime)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, i.program+suffix, args...)
	cmd.Dir, cmd.Stdin, cmd.Stderr, cmd.SysProcAttr = "/", strings.NewReader(input), &stderr, &syscall.SysProcAttr{Chroot: i.root}
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}
