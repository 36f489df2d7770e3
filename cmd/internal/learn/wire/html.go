package wire

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"html/template"
	"slices"

	"github.com/overlayd/overlayd/bench/testbed"
)

//go:embed page/index.html page/page.css page/page.js
var pageFiles embed.FS

// story is all that the page knows. page.js has the same types.
type story struct {
	Number    int    `json:"number"`
	Summary   string `json:"summary"`
	Path      path   `json:"path"`
	Sent      view   `json:"sent"`
	Forwarded *view  `json:"forwarded"` // behind the router; nil if it has nowhere to go
	Size      int    `json:"size"`      // of the inner IP packet; 0 if none is visible
	Outer     int    `json:"outer"`     // size of the outer IP packet
	DF        bool   `json:"df"`        // routers must not fragment the outer packet
	InnerDF   bool   `json:"innerDF"`
	Arrived   bool   `json:"arrived"`
	Answered  bool   `json:"answered"`
	LastSeen  string `json:"lastSeen"`
}

// view is the frame at one place.
type view struct {
	Hex      string   `json:"hex"`
	Headers  []Header `json:"headers"`
	Recorded bool     `json:"recorded"` // otherwise it is derived
}

func newView(frame []byte, recorded bool) *view {
	// The page draws fragmentation itself, so it needs no IPv6 fragment header.
	p := Dissect(frame)
	if ip, _ := p.ip(false); ip.Kind == IPv6 && ip.fragment {
		end := ip.Offset + ip.Len
		frame = slices.Concat(frame[:end], window(frame, end+8, snapLen))
		frame[ip.Field("next header").Offset] = p.Data[end]
		p = Dissect(frame)
	}
	return &view{Hex: hex.EncodeToString(frame), Headers: p.Headers, Recorded: recorded}
}

// renderPage returns one HTML file that needs nothing else.
func renderPage(d dissected, p path, answered bool) ([]byte, error) {
	outer, _ := d.ip(false)
	inner, _ := d.ip(true)
	s := story{Number: d.Number, Summary: d.summary(), Path: p, Sent: *newView(d.Data, true), Size: inner.size, Outer: d.size(),
		DF: outer.df, InnerDF: inner.df, Arrived: d.arrived(), Answered: answered, LastSeen: where(d.last())}
	if left := slices.IndexFunc(d.Way, func(s Sighting) bool { return s.Place == testbed.RouterName && s.Out }); left >= 0 {
		s.Forwarded = newView(d.Way[left].Frame, true)
	} else if p.Router == nil {
		s.Forwarded = newView(d.Data, d.arrived())
	} else if p.Router.forwarded != nil {
		s.Forwarded = newView(p.Router.forwarded, false)
	}
	page, err := template.ParseFS(pageFiles, "page/index.html")
	if err != nil {
		return nil, err
	}
	style, _ := pageFiles.ReadFile("page/page.css") // compiled in
	script, _ := pageFiles.ReadFile("page/page.js")
	var out bytes.Buffer
	err = page.Execute(&out, map[string]any{
		"Story": s, "Style": template.CSS(style), "Script": template.JS(script),
		"Policy": fmt.Sprintf("default-src 'none'; style-src '%s'; script-src '%s'", digest(style), digest(script)),
	})
	return out.Bytes(), err
}

// digest names inline content in a Content-Security-Policy.
func digest(content []byte) string {
	sum := sha256.Sum256(content)
	return "sha256-" + base64.StdEncoding.EncodeToString(sum[:])
}
