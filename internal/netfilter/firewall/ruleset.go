package firewall

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Hook is a netfilter hook.
type Hook int

// The hooks, with the kernel's numbers. The netdev family has the last two.
const (
	Prerouting Hook = iota
	Input
	Forward
	Output
	Postrouting
	ingress
	egress
)

// Table is a table of nftables or of iptables-legacy.
type Table struct {
	Family nftables.TableFamily
	Name   string
	Legacy bool

	suffix bool // the program that manages it has the suffix -legacy
	chains map[string][]rule
	sets   map[string]*set
}

// Chains returns the names of all chains.
func (t *Table) Chains() []string { return slices.Collect(maps.Keys(t.chains)) }

// Chain is a base chain.
type Chain struct {
	Table *Table
	Name  string
	Hook  Hook
	NAT   bool

	priority int32
	drops    bool     // by its policy
	devices  []string // of ingress and egress; a trailing * stands for any rest
}

// DropsByPolicy reports whether the chain drops what no rule accepts.
func (c *Chain) DropsByPolicy() bool { return c.drops }

// Sees reports whether the chain's family has packets to an address, which may be unknown.
func (c *Chain) Sees(a netip.Addr) bool {
	return !(c.Table.Family == nftables.TableFamilyIPv4 && a.Is6() || c.Table.Family == nftables.TableFamilyIPv6 && a.Is4())
}

// isAt reports whether a chain of ingress or egress is attached to a device.
func (c *Chain) isAt(device string) bool {
	return slices.ContainsFunc(c.devices, func(name string) bool {
		prefix, wildcard := strings.CutSuffix(name, "*")
		return name == device || wildcard && strings.HasPrefix(device, prefix)
	})
}

// before reports whether the chain sees packets ahead of conntrack or DNAT, which run at a packet's first hook.
func (c *Chain) before(priority nftables.ChainPriority) bool {
	return c.Hook == ingress || (c.Hook == Prerouting || c.Hook == Output) && c.priority < int32(priority)
}

type rule struct {
	steps   []step
	comment string
}

// step is a match, a statement or a verdict.
type step func(*evaluation) truth

// Ruleset is the rules that a namespace had at one time.
type Ruleset struct {
	Chains     []*Chain // by priority
	FiltersARP bool     // there are chains of the family arp, which are not evaluated

	dump *dump
}

// exempting is overlayd's table that exempts VXLAN from conntrack and clamps the MSS. It drops nothing.
const exempting = "overlayd-host"

// Filtering selects all chains except those that overlayd uses to test tracked and untracked VXLAN.
func Filtering(c *Chain) bool { return c.Table.Name != exempting }

// Read reads the base chains for which want is true, and their tables. nil selects all. It needs CAP_NET_ADMIN.
func Read(want func(*Chain) bool) (*Ruleset, error) { return read(want, false) }

// ReadLive is Read at a cost that does not grow with the sets. It leaves large ones in the kernel, and looks up each key when a packet
// first needs it. So the result cannot be saved, and has to be used in the same network namespace.
func ReadLive(want func(*Chain) bool) (*Ruleset, error) { return read(want, true) }

// ReadIptables is ReadLive for the families ip and ip6, which have all chains of iptables. It does not set FiltersARP.
func ReadIptables(want func(*Chain) bool) (*Ruleset, error) {
	d := &dump{Lists: map[string][]nft.Attrs{}, live: true, leavesLargeSets: true, onlyIptables: true}
	defer d.close()
	return d.compile(want)
}

func read(want func(*Chain) bool, leaveLargeSets bool) (*Ruleset, error) {
	if want == nil {
		want = func(*Chain) bool { return true }
	}
	d := &dump{Lists: map[string][]nft.Attrs{}, live: true, leavesLargeSets: leaveLargeSets}
	defer d.close()
	return d.compile(want)
}

// Only returns the base chains for which want is true.
func (r *Ruleset) Only(want func(*Chain) bool) *Ruleset {
	chains := slices.DeleteFunc(slices.Clone(r.Chains), func(c *Chain) bool { return !want(c) })
	return &Ruleset{Chains: chains, FiltersARP: r.FiltersARP, dump: r.dump}
}

func (d *dump) compile(want func(*Chain) bool) (*Ruleset, error) {
	r := &Ruleset{dump: d}
	if err := r.readNftables(want); err != nil && !nft.Unsupported(err) {
		return nil, err
	}
	if err := cmp.Or(layout4.read(r, want), layout6.read(r, want)); err != nil {
		return nil, err
	}
	slices.SortStableFunc(r.Chains, func(a, b *Chain) int { return cmp.Compare(a.priority, b.priority) })
	return r, nil
}

// MSSOfRoute is the Result.MSS of a rule that clamps to the MTU of the route.
const MSSOfRoute = 0xffff

// Result is what rules do with a packet.
type Result struct {
	Dropped bool // for certain
	Unsure  bool // it may be dropped
	Rule    Rule // the rule that drops or may drop the packet; otherwise the last one that accepted it

	Depends   Depends // of the rules that may decide
	PerPacket *Rule   // the first of them that has OnPacket, or else OnRate

	// Diverted is the first rule after which the packet's destination is unknown; nil = none. What later rules do is then a guess.
	Diverted *Rule

	Packet      Packet           // after DNAT to the first target
	Targets     []netip.AddrPort // the possible destinations after DNAT
	SNAT        *Rule            // nil = none
	RandomPorts bool             // of that rule
	Masquerades bool             // that rule takes the source from the outgoing device
	NoTrack     *Rule            // the first rule that exempts it from conntrack for certain; nil = none
	MSS         int              // clamped MSS; 0 = not clamped
}

// Through follows a packet through hooks, in the given order. Prerouting includes ingress, and Postrouting egress.
func (r *Ruleset) Through(p Packet, hooks ...Hook) Result {
	w := newWalk(p)
	for _, hook := range hooks {
		if hook == Prerouting {
			w.hook(r, ingress)
		}
		w.hook(r, hook)
		if hook == Postrouting {
			w.hook(r, egress)
		}
	}
	return w.Result
}

// DNATRule returns the rule that translates the destination of a packet, or nil.
func (r *Ruleset) DNATRule(p Packet) *Rule {
	hook := Prerouting
	if p.FromLocal {
		hook = Output
	}
	if result := r.Only(func(c *Chain) bool { return c.NAT }).Through(p, hook); len(result.Targets) > 0 {
		return &result.Rule
	}
	return nil
}

// Follow follows a packet through one base chain.
func (c *Chain) Follow(p Packet) Result {
	w := newWalk(p)
	w.enter(c)
	return w.Result
}

// Jump is a rule that sends a packet to another chain.
type Jump struct {
	Rule
	To string
}

// Jumps returns the jumps that a packet takes for certain from a base chain, in their order, unless a verdict comes first.
func (c *Chain) Jumps(p Packet) []Jump {
	w := newWalk(p)
	w.enter(c)
	return w.jumps
}

// Drop is a rule that may drop a packet.
type Drop struct {
	Rule
	Certain bool
	Path    []string // the chains from the base chain to that of the rule
}

// Drops returns the rules below a base chain that may drop a packet. The chain's policy is not among them.
func (c *Chain) Drops(p Packet) []Drop {
	w := newWalk(p)
	w.enter(c)
	return w.drops
}

// Or returns the worse of two results, or r if they are equally bad.
func (r Result) Or(o Result) Result {
	if !r.Dropped && (o.Dropped || o.Unsure && !r.Unsure) {
		r.Dropped, r.Unsure, r.Rule = o.Dropped, o.Unsure, o.Rule
	}
	return r
}

// Handshake is what one namespace does with the packets that open a connection.
type Handshake struct{ Request, Reply Result }

// Connect follows the first packet of a connection through some hooks, its reply through others, and the last packet of a TCP
// handshake.
func (r *Ruleset) Connect(p Packet, there, back []Hook) Handshake {
	request := r.Through(p, there...)
	if after := request.Packet; p.Protocol == unix.IPPROTO_TCP {
		p.State, p.DNAT, p.to = Established, after.DNAT, netip.AddrPortFrom(after.Dst, after.DstPort)
		request = request.Or(r.Through(p, there...))
	}
	reply := request.Packet.Answer()
	if request.SNAT != nil && p.Masquerade.IsValid() {
		reply.to, reply.Dst, reply.ToLocal = netip.AddrPortFrom(reply.Dst, reply.DstPort), p.Masquerade, true
	}
	return Handshake{request, r.Through(reply, back...)}
}

const (
	maxJumps = 16      // the depth of the kernel's jump stack
	maxRules = 1 << 20 // limit per walk; beyond it the result is unsure
)

// walk is the state of one packet.
type walk struct {
	Result
	base       *Chain
	translated bool // at this hook
	wrote      bool // a rule may have written the metadata
	// mayHaveLeft is set while the walk is in rules that an earlier verdict may have let the packet skip.
	mayHaveLeft bool
	selective   bool // see Rule.Selective; it is set below such a jump
	rules       int
	path        []string // the chains that the walk is in
	jumps       []Jump
	drops       []Drop
}

func newWalk(p Packet) *walk {
	p.State = cmp.Or(p.State, New)
	if p.mark == nil && !p.Class {
		p.mark = exact(native(p.Mark)...)
	}
	return &walk{Result: Result{Packet: p}}
}

func (w *walk) hook(r *Ruleset, hook Hook) {
	w.translated = false
	var tied []*Chain
	for _, c := range r.Chains {
		if c.Hook != hook {
			continue
		}
		if len(tied) > 0 && tied[0].priority != c.priority {
			w.enterTied(tied)
			tied = nil
		}
		tied = append(tied, c)
	}
	w.enterTied(tied)
}

// enterIfSeen enters a base chain, unless the kernel does not show it the packet.
func (w *walk) enterIfSeen(c *Chain) {
	p := &w.Packet
	opensConnection := p.State == New && !p.untracked
	switch {
	case w.Dropped, !c.Sees(p.Dst):
	case c.NAT && (w.translated || !opensConnection):
	case c.Hook == ingress && !c.isAt(p.In), c.Hook == egress && !c.isAt(p.Out):
	default:
		w.enter(c)
	}
}

// outcomes are the possible results of a chain.
type outcomes struct {
	accept, drop *Rule // a rule that may accept the packet, and one that may drop it; nil = none
	returns      bool  // the packet may return to the calling chain
	untranslated bool  // a rule may accept it without DNAT
	doubt        *Rule // a rule with unknown matches that has a verdict, preferably one that drops
}

// add includes the outcomes of a later verdict in the same chain.
func (o *outcomes) add(later outcomes) {
	firstDrop := later.drop != nil && o.drop == nil
	if later.doubt != nil && (o.doubt == nil || firstDrop) {
		o.doubt = later.doubt
	}
	o.accept = cmp.Or(later.accept, o.accept)
	o.drop = cmp.Or(later.drop, o.drop)
	o.returns = o.returns || later.returns
	o.untranslated = o.untranslated || later.untranslated
}

// maySkipDNAT reports whether a packet may pass a chain without meeting any of its DNAT targets. A load balancer that draws among
// several targets is taken to leave no gap.
func (o *outcomes) maySkipDNAT(targets int) bool {
	balances := targets > 1 && o.doubt != nil && o.doubt.Random
	return (o.returns || o.untranslated) && !balances
}

func (w *walk) enter(c *Chain) {
	w.base = c
	if p := &w.Packet; p.to.IsValid() && !c.before(*nftables.ChainPriorityNATDest) {
		p.translate(p.to)
	}
	earlier := len(w.Targets)
	o := w.chain(c.Name, yes, 0)
	if targets := len(w.Targets) - earlier; targets > 0 && o.maySkipDNAT(targets) {
		w.Diverted = cmp.Or(w.Diverted, o.doubt)
	}
	if policy := (&Rule{Base: c, Chain: c.Name}); o.returns && c.drops {
		o.drop = policy
	} else if o.returns {
		o.accept = policy
	}
	switch {
	case o.accept == nil:
		w.Dropped, w.Unsure, w.Rule = true, false, *o.drop
	case w.Unsure:
	case o.drop != nil:
		w.Unsure, w.Rule = true, *cmp.Or(o.doubt, o.drop)
	default:
		w.Rule = *o.accept
	}
	if p := &w.Packet; len(w.Targets) > 0 {
		p.translate(w.Targets[0])
		p.DNAT = true
	}
}

// chain evaluates a chain. reached says how certain it is that the packet gets there.
func (w *walk) chain(name string, reached truth, depth int) (out outcomes) {
	callerMayHaveLeft := w.mayHaveLeft
	w.path = append(w.path, name)
	defer func() {
		w.mayHaveLeft = callerMayHaveLeft
		w.path = w.path[:len(w.path)-1]
	}()
	for i, r := range w.base.Table.chains[name] {
		w.mayHaveLeft = callerMayHaveLeft || out.accept != nil || out.returns
		e := &evaluation{walk: w, holds: yes, reached: reached, rule: Rule{Base: w.base, Chain: name, Number: i + 1, Comment: r.comment}}
		e.rule.Selective = w.selective
		w.rules++
		if w.rules > maxRules || depth > maxJumps {
			return outcomes{accept: &e.rule, drop: &e.rule}
		}
		hasVerdict := e.run(r)
		if e.holds == unknown { // it may set a mark that a later rule reads
			w.Depends |= e.depends &^ perPacket
		}
		if !hasVerdict {
			continue
		}
		if w.Packet.Class && e.holds == unknown {
			if accept := e.acceptForClass(depth); accept != nil {
				return outcomes{accept: accept}
			}
			continue
		}
		continues := e.takeVerdicts(&out, depth)
		if !continues {
			return out
		}
	}
	out.returns = true
	return out
}

// acceptForClass follows a rule that may match only some packets of a class. It returns the rule that accepts them, or nil.
// No other verdict counts: see Packet.Class.
func (e *evaluation) acceptForClass(depth int) *Rule {
	if !e.meant {
		return nil
	}
	for _, v := range e.verdicts {
		o, _ := e.take(v, depth)
		if o.accept != nil {
			return o.accept
		}
	}
	return nil
}

// takeVerdicts adds the outcomes of each possible verdict to out. It reports whether the packet may reach the next rule.
func (e *evaluation) takeVerdicts(out *outcomes, depth int) (continues bool) {
	mayNotMatch := e.holds == unknown
	for _, v := range e.verdicts {
		o, fallsThrough := e.take(v, depth)
		endsChain := o.accept != nil || o.drop != nil || o.returns
		if mayNotMatch && endsChain {
			o.doubt = &e.rule
			e.decides()
		}
		out.add(o)
		continues = continues || fallsThrough
	}
	return continues || mayNotMatch
}

// verdict has a code of nftables.
type verdict struct {
	code  int32
	chain string
}

const codeDrop, codeAccept = 0, 1

// evaluation is the state of one rule.
type evaluation struct {
	*walk
	rule      Rule
	holds     truth     // whether the rule matches so far
	reached   truth     // whether the packet enters the rule's chain
	verdicts  []verdict // the possible verdicts
	registers [80]octet
	device    bool // the last load was a device's name
	meant     bool // the rule names a device of the packet, or established connections; see Packet.Class
	rewrites  bool // its verdict is DNAT
	depends   Depends
}

// run reports whether the rule may match and has a verdict.
func (e *evaluation) run(r rule) bool {
	for _, s := range r.steps {
		e.holds = min(e.holds, s(e))
		if e.holds == no {
			return false
		} else if len(e.verdicts) > 0 {
			return true
		}
	}
	return false
}

// take follows a verdict, and reports whether the next rule may come afterwards.
func (e *evaluation) take(v verdict, depth int) (o outcomes, continues bool) {
	switch v.code {
	case codeAccept:
		o.accept, o.untranslated = &e.rule, !e.rewrites
	case codeDrop:
		o.drop = &e.rule
		certain := e.holds == yes && e.reached == yes && !e.mayHaveLeft
		e.drops = append(e.drops, Drop{Rule: e.rule, Certain: certain, Path: slices.Clone(e.path)})
	case unix.NFT_RETURN:
		o.returns = true
	case unix.NFT_JUMP, unix.NFT_GOTO:
		if e.holds == yes && e.reached == yes {
			e.jumps = append(e.jumps, Jump{e.rule, v.chain})
		}
		outer := e.selective
		e.selective = e.rule.Selective
		o = e.chain(v.chain, min(e.holds, e.reached), depth+1)
		e.selective = outer
		if v.code == unix.NFT_JUMP {
			continues, o.returns = o.returns, false
		}
	default:
		continues = true
	}
	return o, continues
}
