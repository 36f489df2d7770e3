package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Session is what the command needs of a lesson.
type Session struct {
	Lab *testbed.Lab // stays the caller's
	Dir string       // as given to Record
	// RouterClosed says that the student may not look into the router. The command then writes no page, which shows its MTU.
	RouterClosed bool
	Color        bool // standard output is a terminal with colours
}

const defaultPage = "wire.html"

// request is a parsed command line.
type request struct {
	list, all, html bool
	number          int // 0 = the latest that the student sent
	file            string
}

// Command returns the command "wire" of a lesson's shell.
func Command(open func() (Session, error)) *cobra.Command {
	var r request
	cmd := &cobra.Command{
		Use:   "wire [NUMBER]",
		Short: "show your last datagram, header by header and hop by hop",
		Long: `wire shows a real VXLAN datagram of this lab: its nested headers with offsets
and bytes, and its way from hop to hop. Without a number it shows the last one
that you sent, such as a ping's request and not its reply.

The lesson records UDP ports 4789 and 8472 on all underlay links. It leaves out
overlayd's probes, neighbour discovery and multicast reports. Of heavy traffic
it keeps samples.`,
		Example: `  wire                 the last datagram that you sent
  wire --list          recent datagrams, with their numbers
  wire 7 --all         datagram 7, with every field
  wire --html          write wire.html: step through the hops, change the size`,
		Args: func(_ *cobra.Command, args []string) error { return r.parse(args) },
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := open()
			if err != nil {
				return err
			}
			text, err := r.run(cmd.Context(), s)
			if err == nil {
				_, err = io.WriteString(printable.Raw(cmd.OutOrStdout()), text)
			}
			return err
		},
	}
	cmd.Flags().BoolVarP(&r.list, "list", "l", false, "list recent datagrams")
	cmd.Flags().BoolVarP(&r.all, "all", "a", false, "show every field; with --list, every datagram that is kept")
	cmd.Flags().BoolVar(&r.html, "html", false, "write a page for a browser to FILE, by default "+defaultPage)
	return cmd
}

func (r *request) parse(args []string) error {
	r.number, r.file = 0, ""
	switch {
	case r.list && (r.html || len(args) > 0):
		return errors.New("--list takes no number and no --html: run `wire --list`, and then `wire NUMBER`")
	case r.html && r.all:
		return errors.New("the page always has every field: leave out --all")
	}
	for _, arg := range args {
		n, err := strconv.Atoi(arg)
		switch {
		case err == nil && n > 0 && r.number == 0:
			r.number = n
		case err == nil || !r.html:
			return fmt.Errorf("cannot show %s: give the number of one datagram, which `wire --list` shows", printable.Quote(arg))
		case r.file != "" || !strings.HasSuffix(arg, ".html"): // also keeps a slip from overwriting the student's work
			return fmt.Errorf("cannot write the page to %s: give one file name that ends in .html", printable.Quote(arg))
		default:
			r.file = arg
		}
	}
	if r.file == "" {
		r.file = defaultPage
	}
	return nil
}

// run returns the text for the terminal.
func (r *request) run(ctx context.Context, s Session) (string, error) {
	if r.html && s.RouterClosed {
		return "", errors.New("the page would show the inside of the router, which is closed in this step: " +
			"use `wire` without --html until it opens")
	}
	recorded, err := Recorded(ctx, s.Dir)
	if err != nil {
		return "", fmt.Errorf("%w: `reset` starts the lab and its recorder again", err)
	}
	if len(recorded) == 0 {
		return "", errors.New("no VXLAN datagram has left a host yet: ping another host's overlay address, then run `wire` again")
	}
	all := dissectAll(recorded)
	v := &textView{color: s.Color, all: r.all, now: time.Now()}
	d := latestSent(all)
	if r.list {
		v.list(all, d.Number)
		return v.String(), nil
	}
	if r.number != 0 {
		i := slices.IndexFunc(all, func(d dissected) bool { return d.Number == r.number })
		if i < 0 {
			return "", fmt.Errorf("the recording has no datagram %d: `wire --list` shows those that it has", r.number)
		}
		d = all[i]
	}
	batched := false
	if h := s.Lab.Host(d.first().Place); h != nil {
		mtu, err := h.MTU(uplink)
		batched = err == nil && d.batched(mtu)
	}
	if !r.html {
		v.datagram(d, batched, d.reply(all))
		return v.String(), nil
	}
	if batched || !d.fromHost() {
		return "", fmt.Errorf("datagram %d is a GSO packet or a piece of one, and the page follows a single packet from its sender: "+
			"send a ping, or choose another with `wire --list`", d.Number)
	}
	return r.writePage(ctx, s.Lab, d, d.reply(all) != 0)
}

func (r *request) writePage(ctx context.Context, lab *testbed.Lab, d dissected, answered bool) (string, error) {
	p, err := survey(ctx, lab, d)
	if err != nil {
		return "", err
	}
	page, err := renderPage(d, p, answered)
	if err != nil {
		return "", err
	}
	file, err := filepath.Abs(r.file)
	if err == nil {
		err = os.WriteFile(file, page, 0o644)
	}
	if err != nil {
		return "", fmt.Errorf("write the page: %w: name a file in a folder of yours, as in `wire --html ~/wire.html`", err)
	}
	return wrap(fmt.Sprintf("The page follows datagram %d: %s", d.Number, d.summary()), "") +
		"Open it in a browser. It needs no network, so you can copy it anywhere:\n\n  " + printable.Line(file) + "\n", nil
}
