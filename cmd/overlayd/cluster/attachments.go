package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// attachment is an interface that this host gave to a network namespace. It outlasts the daemon in the file.
type attachment struct {
	ID        string `json:"id"`      // of the endpoint
	Network   string `json:"network"` // ID; "" until the state says it, if the file was lost
	Name      string `json:"name,omitempty"`
	NetNS     string `json:"netns"` // as it was asked for
	Interface string `json:"interface,omitempty"`
	VNI       uint32 `json:"vni"`       // of the network
	Index     uint64 `json:"index"`     // of the state as of which there is the endpoint
	Confirmed bool   `json:"confirmed"` // the managers know that it is attached

	Published []vtep.Published `json:"published,omitempty"` // ports of this host that lead to it
	Allowed   []string         `json:"allowed,omitempty"`   // prefixes of further addresses that it may use
	Stations  []string         `json:"stations,omitempty"`  // MAC addresses of further ones behind the interface
	Forwards  bool             `json:"forwards,omitempty"`  // for networks behind it

	PortsHeld bool             `json:"ports_held,omitempty"` // by whoever started the container
	Standby   []vtep.Published `json:"standby,omitempty"`    // ports of its container that it does not publish now; see standby.go

	Namespace link.Identity `json:"namespace,omitzero"` // the path may lead elsewhere one day
	Boot      string        `json:"boot,omitempty"`     // in which the namespace was seen last; see bootID
	MAC       string        `json:"mac,omitempty"`
	IPs       []string      `json:"ips,omitempty"`
	Aliases   []string      `json:"aliases,omitempty"`
	Leased    time.Time     `json:"leased,omitzero"`    // by the clock of this host
	Key       string        `json:"key,omitempty"`      // by which the VTEP knows the interface, if the endpoint has another ID now
	Device    string        `json:"device,omitempty"`   // Interface, where there is a Key
	Handover  bool          `json:"handover,omitempty"` // a container tool, such as Docker, has moved the interface and configures it
	Removing  bool          `json:"removing,omitempty"` // the managers are to be told that it is no more
	Ended     bool          `json:"ended,omitempty"`    // the namespace went away while the host ran, so nobody waits for it after a boot
	Untold    bool          `json:"untold,omitempty"`   // the managers are to be told which container has it; see stock.go

	// Nothing is attached: the endpoint was in stock, and no container gets it any more.
	Retired bool `json:"retired,omitempty"`

	more  map[string]json.RawMessage // what a later version has noted
	there bool                       // the VTEP has it
	fresh bool                       // it is to be made, for a tool that waits for it
	taken bool                       // there is no interface any more that a tool had
	found string                     // leads to the namespace where NetNS does not any more
	// The managers do not know it any more: dismissed, because somebody removed it; lost, for no such reason, so that it is to be
	// claimed again.
	dismissed, lost bool
	unlisted        bool // it was found by its interface, and the managers have not said yet that they know it

	standbyProblem string // as logged last
}

// key is the ID by which the VTEP knows the interface.
func (a *attachment) key() string {
	if a.Key != "" {
		return a.Key
	}
	return a.ID
}

// mayHaveLapsed reports whether the lease of an endpoint may have ended, before the managers heard that it is attached. The clock may have
// been set back since an earlier daemon noted when that began.
func (a *attachment) mayHaveLapsed() bool {
	age := time.Since(a.Leased)
	return !a.Confirmed && (age > leaseTime/2 || age < 0)
}

// path leads to the namespace.
func (a *attachment) path() string {
	if a.found != "" {
		return a.found
	}
	return a.NetNS
}

// notes is what the file says. The first version (0dd08cc) wrote the list alone, and does not start with anything else. So that
// it can take over again, the list is written alone until a later version has noted something beside it; an entry may have more
// than that version knows.
type notes struct {
	Version     int               `json:"version"`
	Attachments []json.RawMessage `json:"attachments"`

	more map[string]json.RawMessage // what a later version has noted
}

// readAttachments returns what is attached on this host, by the IDs of the endpoints. An error that is not fs.ErrNotExist says
// that the file is of no use.
func readAttachments(file string) (map[string]*attachment, notes, error) {
	var n notes
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, n, err
	}
	if err := json.Unmarshal(b, &n.Attachments); err != nil {
		if n.more, err = decode(b, &n); err != nil {
			return nil, notes{}, err
		}
	}
	out := map[string]*attachment{}
	for i, b := range n.Attachments {
		a := new(attachment)
		if a.more, err = decode(b, a); err == nil && a.ID == "" {
			err = errors.New("it has no ID")
		}
		if err != nil {
			return nil, notes{}, fmt.Errorf("entry %d: %w", i, err)
		}
		if a.Key != "" {
			a.Interface = a.Device
		}
		a.dismissed = a.Removing // an earlier daemon may have asked for it
		out[a.ID] = a
	}
	return out, n, nil
}

// encode is the file's new content.
func (n notes) encode(attached map[string]*attachment) ([]byte, error) {
	n.Attachments = make([]json.RawMessage, 0, len(attached))
	for _, id := range slices.Sorted(maps.Keys(attached)) {
		a := *attached[id]
		if a.Key != "" {
			// The first version would look for the interface by the ID, and make another one: one of this name it could not.
			a.Device, a.Interface = a.Interface, ""
		}
		b, err := encode(a, a.more)
		if err != nil {
			return nil, err
		}
		n.Attachments = append(n.Attachments, b)
	}
	if n.Version == 0 {
		return json.MarshalIndent(n.Attachments, "", "  ")
	}
	b, err := encode(n, n.more)
	if err != nil {
		return nil, err
	}
	return json.MarshalIndent(json.RawMessage(b), "", "  ")
}

// decode reads an object into the struct that into points to, and returns the keys that this has no fields for.
func decode(b []byte, into any) (more map[string]json.RawMessage, err error) {
	if err := json.Unmarshal(b, into); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b, &more); err != nil {
		return nil, err
	}
	for _, f := range reflect.VisibleFields(reflect.TypeOf(into).Elem()) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		delete(more, name)
	}
	return more, nil
}

// encode is a struct as an object, with more in it.
func encode(from any, more map[string]json.RawMessage) ([]byte, error) {
	b, err := json.Marshal(from)
	if err != nil || len(more) == 0 {
		return b, err
	}
	all := maps.Clone(more)
	if err := json.Unmarshal(b, &all); err != nil {
		return nil, err
	}
	return json.Marshal(all)
}

// loadAttachments takes up what an earlier daemon attached. A file that is lost or damaged keeps nothing from working: what
// the kernel still has is found by its interfaces.
func (f *Follower) loadAttachments() {
	if err := tidyFiles(f.file); err != nil {
		f.log.Warn("cannot remove a temporary file that a crash left", "file", f.file, "error", err)
	}
	attached, n, err := readAttachments(f.file)
	self, _ := f.cp.Self()
	switch {
	case err != nil && self == "":
		attached = map[string]*attachment{}
	case err != nil:
		attached = map[string]*attachment{}
		for _, s := range f.survivors(nil) {
			attached[s.ID] = &attachment{ID: s.ID, NetNS: s.NetNS, VNI: uint32(s.VNI), Confirmed: true}
		}
		if !errors.Is(err, fs.ErrNotExist) || len(attached) > 0 {
			f.log.Warn("the list of attached endpoints is lost or damaged; rebuilding it from the interfaces on this host",
				"file", f.file, "error", err, "interfaces", len(attached))
		}
	case slices.ContainsFunc(slices.Collect(maps.Values(attached)), func(a *attachment) bool { return a.Boot == "" }):
		// Of the first version: only its interfaces can say which namespaces it meant.
		for _, s := range f.survivors(nil) {
			if a := attached[s.ID]; a != nil && a.Boot == "" {
				if ns, err := identityOf(s.NetNS); err == nil {
					a.Namespace, a.Boot = ns, f.boot
				}
			}
		}
	}
	if err == nil && self != "" {
		f.addUnsaved(attached)
	}
	for id, a := range attached {
		if a.Retired {
			f.stock.leaving[id] = a
			delete(attached, id)
		}
	}
	f.attached, f.notes = attached, n
}

// addUnsaved adds to a list of attachments the interfaces that an earlier daemon has left and could not note down, because the disk
// was full or failed. The copy of the state may be as old as the list. What the managers do not know goes.
func (f *Follower) addUnsaved(attached map[string]*attachment) {
	listed := map[string]bool{}
	for _, a := range attached {
		listed[a.key()] = true
	}
	for _, s := range f.survivors(listed) {
		f.log.Info("found the interface of an endpoint that was not in the list of attached ones", "endpoint", s.ID, "netns", s.NetNS)
		a := &attachment{ID: s.ID, NetNS: s.NetNS, VNI: uint32(s.VNI), Index: f.cp.Tables().Index() + 1, Confirmed: true, unlisted: true}
		if ns, err := identityOf(s.NetNS); err == nil {
			a.Namespace, a.Boot = ns, f.boot
		}
		attached[s.ID] = a
	}
}

// survivors returns the interfaces of containers that an earlier daemon of this host has left, except the known IDs.
func (f *Follower) survivors(known map[string]bool) []link.Survivor {
	out, err := link.Survivors(f.home, known)
	if err != nil {
		f.log.Warn("cannot find all interfaces of the previous daemon", "error", err)
	}
	return out
}

// tidyFiles removes what a crash has left of files that save was writing.
func tidyFiles(file string) error {
	entries, err := os.ReadDir(filepath.Dir(file))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), filepath.Base(file)+".") {
			err = errors.Join(err, os.Remove(filepath.Join(filepath.Dir(file), e.Name())))
		}
	}
	return err
}

// save writes the file anew, as a whole or not at all. A disk that is full or fails keeps nothing from working: the file is written
// when that is over. f.mu is held.
func (f *Follower) save() error {
	all := maps.Clone(f.attached)
	maps.Copy(all, f.stock.leaving)
	b, err := f.notes.encode(all)
	if err != nil {
		return err
	}
	err = durable.Write(f.file, durable.Bytes(b))
	disk := slices.ContainsFunc([]error{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO}, func(e error) bool { return errors.Is(err, e) })
	switch {
	case err == nil:
		f.unsaved = ""
	case !disk:
		return fmt.Errorf("save the list of attached endpoints: %w", err)
	case f.unsaved == "":
		f.unsaved = fmt.Sprintf("the list of attached endpoints cannot be saved: %v: make room on the disk, or repair it", err)
		f.log.Error("cannot save the list of attached endpoints yet: make room on the disk, or repair it", "error", err)
	}
	return nil
}

// saveChanges calls save once for all attachments that have changed. f.mu is held.
func (f *Follower) saveChanges() {
	if !f.changed {
		return
	}
	f.changed = false
	if err := f.save(); err != nil {
		f.log.Warn("cannot save the list of attached endpoints", "error", err)
	}
}
