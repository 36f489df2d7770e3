package consensus

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A backup has this format:
//
//	overlayd backup 1\n
//	index N term N length N\n   decimal, with single spaces
//	the state                   length bytes
//	SHA-256                     32 bytes, of everything before
const (
	backupMagic    = "overlayd backup "
	backupVersion  = 1
	backupHeader   = "index %d term %d length %d\n"
	maxHeader      = 128 // bytes per header line
	restorePattern = "restore-*" + temporary
)

// Backup writes the state with a checksum. It contains everything that this node has applied. On the leader that is
// every acknowledged change; another manager may be a moment behind. Backup works without a quorum.
func (r *Raft) Backup(ctx context.Context, w io.Writer) error {
	s, index, term, err := r.machine.freeze()
	if err != nil {
		return fmt.Errorf("back up the state: %w", err)
	}
	defer release(s)
	if index == 0 {
		return errors.New("back up the state: there is none yet")
	}
	write := func(w io.Writer) (n int64, err error) {
		err = guardFSM("write the state", func() error { n, err = s.WriteTo(unlessDone{ctx, w}); return err })
		return n, err
	}
	length, err := write(io.Discard) // the length comes first, and the state may not fit into memory
	if err != nil {
		return fmt.Errorf("back up the state: %w", err)
	}
	sum := sha256.New()
	out := bufio.NewWriter(io.MultiWriter(w, sum))
	fmt.Fprintf(out, "%s%d\n"+backupHeader, backupMagic, backupVersion, index, term, length)
	n, err := write(out)
	if err == nil && n != length {
		err = fmt.Errorf("it was written twice and had %d bytes, then %d, which is a bug", length, n)
	}
	if err == nil {
		err = out.Flush()
	}
	if err == nil {
		_, err = w.Write(sum.Sum(nil))
	}
	if err != nil {
		return fmt.Errorf("back up the state: %w", err)
	}
	return nil
}

// unlessDone writes until its context ends.
type unlessDone struct {
	ctx context.Context
	w   io.Writer
}

func (u unlessDone) Write(b []byte) (int, error) {
	if err := u.ctx.Err(); err != nil {
		return 0, err
	}
	return u.w.Write(b)
}

// readBackup copies the state out of a backup and verifies all of it.
func readBackup(in io.Reader, state io.Writer) (m raft.SnapshotMeta, err error) {
	sum := sha256.New()
	r := bufio.NewReader(in)
	m, err = readBackupHeader(r, sum)
	if err != nil {
		return m, err
	}
	n, err := io.Copy(io.MultiWriter(state, sum), io.LimitReader(r, m.Size))
	if err != nil {
		return m, err
	}
	if n != m.Size {
		return m, fmt.Errorf("it is cut off: it holds %d of %d bytes of the state", n, m.Size)
	}
	want := make([]byte, sha256.Size)
	if _, err := io.ReadFull(r, want); err != nil {
		return m, fmt.Errorf("it is cut off in its checksum: %w", noEOF(err))
	}
	if !bytes.Equal(sum.Sum(nil), want) {
		return m, errors.New("its checksum is wrong: it was changed or damaged")
	}
	if _, err := r.ReadByte(); err != io.EOF {
		return m, errors.New("it has trailing data: it was changed or damaged")
	}
	m.Version = raft.SnapshotVersionMax
	return m, nil
}

// readBackupHeader reads the two lines that precede the state, and writes them to sum.
func readBackupHeader(r *bufio.Reader, sum io.Writer) (m raft.SnapshotMeta, err error) {
	first, err := readHeaderLine(r, sum)
	if err != nil {
		return m, err
	}
	var version int
	if n, err := fmt.Sscanf(first, backupMagic+"%d\n", &version); n != 1 || err != nil {
		return m, errors.New("it is not an overlayd backup")
	}
	if version != backupVersion {
		return m, fmt.Errorf("it has format %d and this version of overlayd reads %d: use the version that wrote it, or a newer one",
			version, backupVersion)
	}
	second, err := readHeaderLine(r, sum)
	if err != nil {
		return m, err
	}
	fields, err := fmt.Sscanf(second, backupHeader, &m.Index, &m.Term, &m.Size)
	plausible := m.Size >= 0 && m.Index != 0 && m.Term != 0
	if fields != 3 || err != nil || !plausible {
		return m, errors.New("its header cannot be understood")
	}
	return m, nil
}

// readHeaderLine reads a line of at most maxHeader bytes, and writes it to sum.
func readHeaderLine(r *bufio.Reader, sum io.Writer) (string, error) {
	var b []byte
	for len(b) < maxHeader {
		c, err := r.ReadByte()
		if err != nil {
			return "", fmt.Errorf("it ends in its header: %w", noEOF(err))
		}
		b = append(b, c)
		if c == '\n' {
			sum.Write(b)
			return string(b), nil
		}
	}
	return "", errors.New("it is not an overlayd backup")
}

func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// Restore replaces the state on all managers with a backup. The Raft configuration is unchanged. It works only on the
// leader. Restore spools the backup to Config.Dir and verifies it before it changes anything. In-flight proposals fail
// with ErrUnknownOutcome. If ctx ends while the managers install the state, Restore returns and they continue.
func (r *Raft) Restore(ctx context.Context, in io.Reader) error {
	if err := r.restore(ctx, in); err != nil {
		return fmt.Errorf("restore a backup: %w", err)
	}
	return nil
}

func (r *Raft) restore(ctx context.Context, in io.Reader) error {
	s, err := r.useAsLeader()
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(r.cfg.Dir, restorePattern) // mode 0600
	if err != nil {
		return err
	}
	m, err := readBackup(in, f)
	if err == nil && r.cfg.Check != nil {
		_, err = f.Seek(0, io.SeekStart)
		if err == nil {
			err = guardFSM("check the state", func() error { return r.cfg.Check(bufio.NewReader(f)) })
		}
	}
	if err == nil && r.cfg.Amend != nil {
		m.Size, err = r.amend(f, m.Size)
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return errors.Join(err, discard(f))
	}
	// The closure now owns the file and may outlive ctx.
	return r.outcome(s.await(ctx, func() error {
		return errors.Join(s.replaceWhenStable(ctx, &m, f), discard(f))
	}))
}

// amend replaces the state in f with the one that Config.Amend returns, if any, and returns its length.
func (r *Raft) amend(f *os.File, size int64) (int64, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return 0, err
	}
	var other io.WriterTo
	amend := func() (err error) {
		other, err = r.cfg.Amend(bufio.NewReader(f))
		return err
	}
	if err := guardFSM("check the state", amend); err != nil || other == nil {
		return size, err
	}
	if err := f.Truncate(0); err != nil {
		return 0, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return 0, err
	}
	w := bufio.NewWriter(f)
	n, err := other.WriteTo(w)
	return n, errors.Join(err, w.Flush())
}

func discard(f *os.File) error {
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

var errManagersChanging = errors.New("nothing was restored, because a change to the set of managers is not committed: " +
	"check them with `overlayctl node ls`, and try again")

// replaceWhenStable replaces the state once the Raft configuration is committed. Until then hashicorp/raft refuses, without reading f.
func (s *session) replaceWhenStable(ctx context.Context, meta *raft.SnapshotMeta, f *os.File) error {
	const refusal = "cannot restore snapshot now" // hashicorp/raft exports no error for it
	for {
		err := s.replaceState(meta, f, enqueueTimeout(ctx))
		if err == nil || !strings.HasPrefix(err.Error(), refusal) {
			return err
		}
		// The barrier's error would be reported as an unknown outcome, but the restore has not begun.
		committed := s.raft.Barrier(enqueueTimeout(ctx)).Error() == nil
		if !committed || ctx.Err() != nil {
			return errManagersChanging
		}
	}
}

// replaceState makes hashicorp/raft install a state as a snapshot. Until the FSM has the state, hashicorp/raft panics
// on a shutdown, an FSM error or a disk error.
func (s *session) replaceState(meta *raft.SnapshotMeta, f *os.File, wait time.Duration) error {
	m := s.r.machine
	in := &beginning{r: f}
	// The state gets the index after the last entry at the moment when hashicorp/raft starts to read it.
	in.begin = func() { in.index.Store(max(meta.Index, s.raft.LastIndex()) + 1) }
	s.restoreMu.Lock()
	if s.restoring != nil {
		s.restoreMu.Unlock()
		return errors.New("another backup is being restored: try again when that has ended")
	}
	s.restoring = func() bool { return s.raft.AppliedIndex() < in.index.Load() }
	s.restoreMu.Unlock()
	m.replace(func(id string, err error) {
		s.store.fail(fatal{err}) // no entry may be appended after a state that failed to load
		if aside := s.snaps.setAside(id); aside != nil {
			s.r.cfg.Log.Error("cannot remove a backup that cannot be used", "snapshot", id, "error", aside)
		}
	})
	s.snaps.replacing.Store(true)
	defer func() {
		s.snaps.replacing.Store(false)
		m.replace(nil)
		s.restoreMu.Lock()
		s.restoring = nil
		s.restoreMu.Unlock()
	}()
	err := s.raft.Restore(meta, in, wait)
	if halted := s.r.machineHalted(); halted != nil {
		return halted
	}
	return err
}

// beginning calls begin before a reader is read for the first time.
type beginning struct {
	r     io.Reader
	begin func() // nil after the first read
	index atomic.Uint64
}

func (b *beginning) Read(p []byte) (int, error) {
	if b.begin != nil {
		b.begin()
		b.begin = nil
	}
	return b.r.Read(p)
}
