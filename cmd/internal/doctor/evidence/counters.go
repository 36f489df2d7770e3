package evidence

import (
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/kernel/procfile"
)

// procNet is not /proc/net, which shows the namespace of the process's first thread.
const procNet = "/proc/thread-self/net/"

// reading holds the counters of losses in one namespace, each with the count of all packets that it is a part of.
type reading map[facts.Counter]facts.Share

// protocolCounters lists the counters of losses, each with the counters whose sum is all packets.
var protocolCounters = map[string][]string{
	"TcpExtListenOverflows":  {"TcpExtListenOverflows", "TcpPassiveOpens"},
	"TcpExtListenDrops":      {"TcpExtListenDrops", "TcpPassiveOpens"},
	"TcpExtTCPTimeouts":      nil,
	"TcpExtTCPAbortOnMemory": nil, "TcpExtTCPMemoryPressures": nil,
	"UdpRcvbufErrors":           {"UdpInErrors", "UdpInDatagrams"},
	"Udp6RcvbufErrors":          {"Udp6InErrors", "Udp6InDatagrams"},
	"UdpMemErrors":              {"UdpInErrors", "UdpInDatagrams"},
	"Udp6MemErrors":             {"Udp6InErrors", "Udp6InDatagrams"},
	"UdpSndbufErrors":           {"UdpSndbufErrors", "UdpOutDatagrams"},
	"Udp6SndbufErrors":          {"Udp6SndbufErrors", "Udp6OutDatagrams"},
	"TcpInCsumErrors":           {"TcpInSegs"},
	"UdpInCsumErrors":           {"UdpInErrors", "UdpInDatagrams"},
	"Udp6InCsumErrors":          {"Udp6InErrors", "Udp6InDatagrams"},
	"IpExtInCsumErrors":         {"IpInReceives"},
	"TcpExtIPReversePathFilter": nil, "IpExtInNoRoutes": nil, "Ip6InNoRoutes": nil, "IpOutNoRoutes": nil, "IpInAddrErrors": nil,
	"IpInHdrErrors": nil, "Ip6InHdrErrors": nil, "IpFragFails": nil, "Ip6FragFails": nil,
	"IpReasmFails": {"IpReasmFails", "IpReasmOKs"}, "Ip6ReasmFails": {"Ip6ReasmFails", "Ip6ReasmOKs"},
	"IpReasmTimeout": nil, "Ip6ReasmTimeout": nil,
	"IpInDiscards": {"IpInReceives"}, "IpExtInTruncatedPkts": {"IpInReceives"}, "Ip6InTruncatedPkts": {"Ip6InReceives"},
	"TcpExtTCPMD5NotFound": nil, "TcpExtTCPMD5Unexpected": nil, "TcpExtTCPMD5Failure": nil, "TcpExtTCPMinTTLDrop": nil,
}

// reader reads the namespace of the calling thread. It reuses its map.
type reader struct {
	values map[string]uint64
}

// read leaves out what it cannot read. The host's reading includes the counters of the machine.
func (r *reader) read(host bool) reading {
	clear(r.values)
	if r.values == nil {
		r.values = map[string]uint64{}
	}
	v, out := r.values, reading{}
	parseRows(procfile.Read(procNet+"snmp"), v)
	parseRows(procfile.Read(procNet+"netstat"), v)
	parsePairs(procfile.Read(procNet+"snmp6"), v)
	parsePairs(procfile.Read(procNet+"xfrm_stat"), v)
	for name, count := range v {
		if strings.HasPrefix(name, "Xfrm") {
			out[facts.Counter{Name: strings.Clone(name)}] = facts.Share{Count: count}
		}
	}
	for name, parts := range protocolCounters {
		share := facts.Share{Count: v[name]}
		for _, part := range parts {
			share.Of += v[part]
		}
		out.set(facts.Counter{Name: name}, share)
	}
	tracking := hostfacts.ConntrackCounts()
	out.set(facts.Counter{Name: facts.ConntrackDrops}, facts.Share{Count: tracking["drop"]})
	out.set(facts.Counter{Name: facts.ConntrackClashes}, facts.Share{Count: tracking["insert_failed"]})
	if host {
		if sums := sumColumns(procfile.Read(procNet + "softnet_stat")); len(sums) > 1 {
			out.set(facts.Counter{Name: facts.BacklogDrops}, facts.Share{Count: sums[1], Of: sums[0] + sums[1]})
		}
	}
	readDevices(out)
	for _, s := range dropping(v["TcpExtListenDrops"] > 0, v["UdpInErrors"]+v["Udp6InErrors"] > 0) {
		out.set(facts.Counter{Name: facts.SocketDrops, Socket: s.Inode}, facts.Share{Count: s.Drops})
	}
	return out
}

func (r reading) set(c facts.Counter, s facts.Share) {
	if s != (facts.Share{}) {
		r[c] = s
	}
}

// parseRows reads pairs of lines such as "Tcp: InSegs OutSegs" and "Tcp: 7 0". It leaves out the zeros.
func parseRows(text string, into map[string]uint64) {
	for text != "" {
		var names, values string
		names, text, _ = strings.Cut(text, "\n")
		values, text, _ = strings.Cut(text, "\n")
		group, names, _ := strings.Cut(names, ": ")
		values, _ = strings.CutPrefix(values, group+": ")
		for name := range strings.SplitSeq(names, " ") {
			var value string
			value, values, _ = strings.Cut(values, " ")
			if value != "0" {
				if n, err := strconv.ParseUint(value, 10, 64); err == nil {
					into[group+name] = n
				}
			}
		}
	}
}

// parsePairs reads lines such as "Ip6InReceives 7". It leaves out the zeros.
func parsePairs(text string, into map[string]uint64) {
	for line := range strings.Lines(text) {
		if name, value, _ := strings.Cut(line, "\t"); value != "0\n" {
			if n, err := strconv.ParseUint(strings.TrimSpace(value), 10, 64); err == nil {
				into[strings.TrimSpace(name)] = n
			}
		}
	}
}

// sumColumns adds up lines of hexadecimal numbers, of which the kernel writes one for each CPU.
func sumColumns(text string) (sums []uint64) {
	for line := range strings.Lines(text) {
		for i, field := range strings.Fields(line) {
			if i == len(sums) {
				sums = append(sums, 0)
			}
			n, _ := strconv.ParseUint(field, 16, 64)
			sums[i] += n
		}
	}
	return sums
}
