package fix

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var (
	// identifier matches the names that the syntax of nft can express. The kernel allows any bytes.
	identifier = lazyregexp.MustCompile(`^[A-Za-z_.][A-Za-z0-9/_.-]*$`)
	nftDevice  = lazyregexp.MustCompile(`^[\w.@+-]*\*?$`)
	nftInclude = lazyregexp.MustCompile(`(?m)^\s*include\s+"(/[^"]+)"`)
)

type object = map[string]any

// match is one match of a rule, in the syntax of nft and in its JSON.
type match struct {
	text string
	json object
}

// nftMatches returns the matches of a rule whose State is not RepliesOrDNAT.
func (r Rule) nftMatches() (out []match) {
	add := func(text, op string, left, right any) {
		out = append(out, match{text, object{"match": object{"op": op, "left": left, "right": right}}})
	}
	device := func(key, name string) {
		if name != "" {
			add(fmt.Sprintf(`%s "%s"`, key, name), "==", object{"meta": object{"key": key}}, name)
		}
	}
	addresses := func(field string, all []netip.Prefix) {
		if len(all) == 0 {
			return
		}
		protocol := "ip6"
		if all[0].Addr().Is4() {
			protocol = "ip"
		}
		text := list(all)
		if len(all) > 1 {
			text = "{ " + strings.ReplaceAll(text, ",", ", ") + " }"
		}
		var set []object
		for _, p := range all {
			set = append(set, object{"prefix": object{"addr": p.Masked().Addr().String(), "len": p.Bits()}})
		}
		add(protocol+" "+field+" "+text, "==", object{"payload": object{"protocol": protocol, "field": field}}, object{"set": set})
	}
	device("iifname", r.In)
	device("oifname", r.Out)
	addresses("saddr", r.Src)
	addresses("daddr", r.Dst)
	if r.Port != 0 {
		add(r.Protocol+" dport "+r.port(), "==", object{"payload": object{"protocol": r.Protocol, "field": "dport"}}, r.Port)
	}
	switch r.State {
	case Replies:
		add("ct state established,related", "in", object{"ct": object{"key": "state"}}, []string{"established", "related"})
	case DNAT:
		add("ct status dnat", "in", object{"ct": object{"key": "status"}}, "dnat")
	}
	return out
}

func (b Blocker) nftables(root fs.FS, rules []Rule) Fix {
	var split []Rule
	for _, r := range rules {
		if r.State == RepliesOrDNAT {
			r.State = Replies
			split = append(split, r)
			r.State = DNAT
		}
		split = append(split, r)
	}
	verb, index, chain := "add", "", b.Family+" "+b.Table+" "+b.Chain
	if b.Number > 0 {
		verb, index = "insert", fmt.Sprint(" index ", b.Number-1)
	}
	plain := identifier.MatchString(b.Table) && identifier.MatchString(b.Chain)
	file := b.nftConfig(root)
	var now, later Fix
	var objects []object
	for _, r := range split {
		text, exprs := "", []object{}
		for _, m := range r.nftMatches() {
			text, exprs = text+" "+m.text, append(exprs, m.json)
		}
		rule := object{"family": b.Family, "table": b.Table, "chain": b.Chain, "expr": append(exprs, object{"accept": nil})}
		if b.Number > 0 {
			rule["index"] = b.Number - 1
		}
		objects = append(objects, object{verb: object{"rule": rule}})
		plain = plain && nftDevice.MatchString(r.In) && nftDevice.MatchString(r.Out)
		now.Commands = append(now.Commands, command("nft", verb+" rule "+chain+index+text+" accept"))
		// The saved statement has no index. After an edit of the file a stale one would keep the whole firewall from loading.
		later.Commands = append(later.Commands, command("sed", "-i", "$a "+verb+" rule "+chain+text+" accept", file))
	}
	if !plain {
		text, _ := json.Marshal(object{"nftables": objects}) // maps, lists and strings always encode
		now.Commands = []string{command("nft", "-j", printable.Line(string(text)))}
	}
	switch {
	case file == "":
		later = Saved{}.Keep("")
	case !plain || b.Number > 0 && b.Hook == firewall.Forward: // at the top of the chain the rules would overrule those of the operator
		later = Fix{Notes: []string{"add the rules to " + file + " too, ahead of the rule that drops"}}
	}
	return now.And(later)
}

// nftFiles are the files that nftables.service loads on different distributions.
var nftFiles = []string{"/etc/nftables.conf", "/etc/sysconfig/nftables.conf", "/etc/nftables.nft"}

func withIncludes(root fs.FS, path string) []string {
	files := []string{path}
	for _, m := range nftInclude.FindAllStringSubmatch(read(root, path), -1) {
		files = append(files, glob(root, m[1])...)
	}
	return files
}

// nftConfig returns the file that nftables.service loads, if it or a file that it includes declares the blocker's chain.
func (b Blocker) nftConfig(root fs.FS) string {
	family := regexp.QuoteMeta(b.Family) + `\s+`
	if b.Family == "ip" {
		family = "(?:" + family + ")?"
	}
	tableStart := `^\s*table\s+` + family + regexp.QuoteMeta(b.Table) + `\s*\{`
	chainStart := `\bchain\s+` + regexp.QuoteMeta(b.Chain) + `\s*\{`
	declares, err := regexp.Compile(`(?ms)` + tableStart + `(?:[^\n]|\n[^}])*?` + chainStart)
	if err != nil { // a name is not UTF-8
		return ""
	}
	for _, path := range nftFiles {
		if slices.ContainsFunc(withIncludes(root, path), func(f string) bool { return declares.MatchString(read(root, f)) }) {
			return path
		}
	}
	return ""
}
