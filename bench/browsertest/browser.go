package browsertest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// timeout is long enough for a busy machine.
const timeout = time.Minute

// pictureHeight is the maximum height of a screenshot in pixels.
const pictureHeight = 1500

// Browser is a headless Chromium with one open page, controlled by the DevTools protocol over a pipe.
type Browser struct {
	t       *testing.T
	to      io.Writer
	session string

	mu      sync.Mutex
	last    int
	waiting map[int]chan message
	errors  []string // page errors so far
}

// message is a DevTools request, response or event.
type message struct {
	ID      int             `json:"id,omitempty"`
	Method  string          `json:"method,omitempty"`
	Session string          `json:"sessionId,omitempty"`
	Params  any             `json:"params,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *struct {
		Message string `json:"message"`
	} `json:"error,omitempty"`
}

// Open launches a browser with start and loads url. The browser can reach only 127.0.0.1 and exits with the test.
func Open(t *testing.T, start func(*exec.Cmd) error, url string) *Browser {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip("install chromium")
	}
	args := []string{
		"--headless", "--remote-debugging-pipe", "--user-data-dir=" + t.TempDir(), "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--hide-scrollbars",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // it refuses to run as root otherwise
	}
	commands, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	from, answers, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, append(args, "about:blank")...)
	cmd.ExtraFiles = []*os.File{commands, answers} // Chromium expects descriptors 3 and 4
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	err = start(cmd)
	commands.Close()
	answers.Close()
	if err != nil {
		t.Fatal(err)
	}
	b := &Browser{t: t, to: to, waiting: map[int]chan message{}}
	read := make(chan struct{})
	go func() { // reader: ends with the browser
		defer close(read)
		b.read(from)
	}()
	t.Cleanup(func() {
		_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL) // the whole process group
		_ = cmd.Wait()
		to.Close()
		<-read
		from.Close()
	})

	var target struct{ TargetID string }
	b.Call("Target.createTarget", map[string]any{"url": "about:blank"}, &target)
	var attached struct{ SessionID string }
	b.Call("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &attached)
	b.session = attached.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.Call(domain+".enable", nil, nil)
	}
	b.Visit(url)
	return b
}

// Visit loads another document, and waits until all of it is there. The browser shows the top of a page before it has
// parsed the rest.
func (b *Browser) Visit(url string) {
	b.t.Helper()
	b.Eval("document.isPrevious = true") // the URL cannot tell the documents apart, because a page may change it
	b.Call("Page.navigate", map[string]any{"url": url}, nil)
	b.Until("load", func() (bool, string) {
		state := b.Eval("document.isPrevious ? 'the previous page' : document.readyState")
		return state == "complete", state
	})
}

func (b *Browser) read(from io.Reader) {
	lines := bufio.NewReader(from)
	for {
		text, err := lines.ReadBytes(0)
		if err != nil {
			return
		}
		var m message
		if err := json.Unmarshal(text[:len(text)-1], &m); err != nil {
			b.t.Errorf("the browser says %s: %v", text, err)
			return
		}
		b.mu.Lock()
		switch {
		case m.ID != 0:
			b.waiting[m.ID] <- m
			delete(b.waiting, m.ID)
		case m.Method == "Runtime.exceptionThrown", m.Method == "Log.entryAdded", m.Method == "Page.javascriptDialogOpening":
			if what := fmt.Sprint(m.Method, " ", m.Params); !strings.Contains(what, "source:network") { // HTTP errors may be expected
				b.errors = append(b.errors, what)
			}
		}
		b.mu.Unlock()
	}
}

// Call invokes a DevTools method and decodes the response into result, unless that is nil.
func (b *Browser) Call(method string, params, result any) {
	b.t.Helper()
	if params == nil {
		params = struct{}{}
	}
	answer := make(chan message, 1)
	b.mu.Lock()
	b.last++
	text, err := json.Marshal(message{ID: b.last, Method: method, Session: b.session, Params: params})
	b.waiting[b.last] = answer
	b.mu.Unlock()
	if err == nil {
		_, err = b.to.Write(append(text, 0))
	}
	if err != nil {
		b.t.Fatalf("%s: %v", method, err)
	}
	select {
	case m := <-answer:
		if m.Error != nil {
			b.t.Fatalf("%s: %s", method, m.Error.Message)
		}
		if result != nil {
			if err := json.Unmarshal(m.Result, result); err != nil {
				b.t.Fatalf("%s: %s: %v", method, m.Result, err)
			}
		}
	case <-time.After(timeout):
		b.t.Fatalf("%s: the browser does not answer", method)
	}
}

// Eval evaluates a JavaScript expression and returns its value as text.
func (b *Browser) Eval(expression string) string {
	b.t.Helper()
	var r struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	b.Call("Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true, "awaitPromise": true}, &r)
	if r.ExceptionDetails != nil {
		b.t.Fatalf("%s: %s", expression, r.ExceptionDetails)
	}
	return fmt.Sprint(r.Result.Value)
}

// text returns the page's visible text.
func (b *Browser) text() string { return b.Eval("document.body?.innerText ?? ''") }

// Shows waits until the page shows all the words, ignoring case.
func (b *Browser) Shows(words ...string) {
	b.t.Helper()
	b.Until(fmt.Sprintf("show %q", words), func() (bool, string) {
		text := b.text()
		for _, w := range words {
			if !strings.Contains(strings.ToLower(text), strings.ToLower(w)) {
				return false, text
			}
		}
		return true, text
	})
}

// Until polls holds until it returns true. On timeout, the test fails with what and the last state.
func (b *Browser) Until(what string, holds func() (ok bool, state string)) {
	b.t.Helper()
	for end := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) { // poll the browser
		ok, state := holds()
		if ok {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("waited %v for the page to %s; it is still: %s", timeout, what, state)
		}
	}
}

// Size sets the viewport size and the colour scheme.
func (b *Browser) Size(width, height int, dark bool) {
	b.t.Helper()
	b.Call("Emulation.setDeviceMetricsOverride", map[string]any{
		"width":             width,
		"height":            height,
		"deviceScaleFactor": 1,
		"mobile":            width < 500,
	}, nil)
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	b.Call("Emulation.setEmulatedMedia", map[string]any{
		"features": []any{map[string]string{"name": "prefers-color-scheme", "value": scheme}},
	}, nil)
}

// Press presses and releases a key.
func (b *Browser) Press(key string, code int) {
	b.t.Helper()
	event := map[string]any{"type": "keyDown", "key": key, "code": key, "windowsVirtualKeyCode": code}
	if key == "Enter" {
		event["text"] = "\r"
	}
	b.Call("Input.dispatchKeyEvent", event, nil)
	event["type"] = "keyUp"
	delete(event, "text")
	b.Call("Input.dispatchKeyEvent", event, nil)
}

// Picture saves a screenshot if OVERLAYD_PICTURES names a directory.
func (b *Browser) Picture(name string) {
	b.t.Helper()
	dir := os.Getenv("OVERLAYD_PICTURES")
	if dir == "" {
		return
	}
	var shot struct{ Data []byte }
	var page struct {
		CSSContentSize struct{ Width, Height float64 }
	}
	b.Call("Page.getLayoutMetrics", nil, &page)
	clip := map[string]any{
		"x":      0,
		"y":      0,
		"width":  page.CSSContentSize.Width,
		"height": min(page.CSSContentSize.Height, pictureHeight),
		"scale":  1,
	}
	b.Call("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true, "clip": clip}, &shot)
	if err := os.WriteFile(filepath.Join(dir, name+".png"), shot.Data, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// Looks checks for horizontal overflow at phone and desktop width, in light and dark mode, and calls Picture for each.
func (b *Browser) Looks(name string) {
	b.t.Helper()
	for _, dark := range []bool{false, true} {
		for _, width := range []int{360, 1280} {
			b.Size(width, 800, dark)
			if wide := b.Eval("document.documentElement.scrollWidth - document.documentElement.clientWidth"); wide != "0" {
				b.t.Errorf("%s: the page is %s pixels wider than a window of %d", name, wide, width)
			}
			b.Picture(fmt.Sprintf("%s-%d-%v", name, width, dark))
		}
	}
}

// Faultless fails the test if the page has reported errors, such as Content-Security-Policy violations.
func (b *Browser) Faultless() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.errors {
		b.t.Errorf("the page: %s", e)
	}
	b.errors = nil
}
