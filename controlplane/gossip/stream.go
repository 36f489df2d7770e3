package gossip

import (
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// Each direction of a stream is a preamble followed by records:
//
//	preamble                  record
//	0   1  kind               0  4  length n of the ciphertext, big-endian
//	1   8  cluster            4  n  ciphertext, including the 16-byte tag
//	9  16  salt, random
//
// A record's nonce is the salt followed by the record number, 8 bytes big-endian. The additional authenticated data is
// the sender's preamble, the dialler's salt (in responses only), and the length. Records therefore cannot be reordered
// or moved to another stream, and a response is bound to its request. A record is never empty and is authenticated
// before it is parsed. A peer without a key can make a node buffer at most 64 KiB.
const (
	saltLen     = 16
	preambleLen = headerLen + saltLen
	maxRecord   = 64 << 10 // plaintext
	// maxStream limits the bytes in one direction of a stream. The member list for maxNodes takes half of it.
	maxStream = 4 << 20
)

// stream is one end of an encrypted connection. Use it from one goroutine at a time.
type stream struct {
	net.Conn
	t    *transport
	done func() // releases the transport's accounting; idempotent

	dialled   bool
	allowance time.Duration // see SetDeadline
	ring      *keyring

	// Read state.
	peer   [preambleLen]byte
	opener cipher.AEAD // nil until the first record is decrypted
	read   uint64      // records
	total  int         // bytes of plaintext
	plain  []byte      // unread plaintext of the last record
	err    error       // why reading has ended

	// Write state.
	own     [preambleLen]byte
	sealer  cipher.AEAD // nil until something has been written
	written uint64
}

func newStream(c net.Conn, t *transport, dialled bool) *stream {
	return &stream{Conn: c, t: t, done: func() {}, dialled: dialled, ring: t.keys.Load()}
}

// SetDeadline adds the time that a slow line needs to memberlist's fixed timeouts.
func (s *stream) SetDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(s.allowance)
	}
	return s.Conn.SetDeadline(t)
}

// Read returns decrypted bytes. Errors are sticky.
func (s *stream) Read(p []byte) (int, error) {
	if len(s.plain) == 0 {
		if err := s.next(); err != nil {
			return 0, err
		}
	}
	n := copy(p, s.plain)
	s.plain = s.plain[n:]
	return n, nil
}

// next reads one record.
func (s *stream) next() error {
	if s.err == nil {
		s.err = s.readRecord()
	}
	return s.err
}

func (s *stream) readRecord() error {
	if s.read == 0 {
		if err := s.readPeerHeader(); err != nil {
			return err
		}
	}
	var length [4]byte
	if _, err := io.ReadFull(s.Conn, length[:]); err != nil {
		return err // io.EOF: the other end is done
	}
	n := binary.BigEndian.Uint32(length[:])
	if n <= tagLen || n > maxRecord+tagLen {
		return fmt.Errorf("%w: a record of %d bytes", errMalformed, n)
	}
	s.total += int(n) - tagLen
	if s.total > maxStream {
		return fmt.Errorf("%w: more than %d bytes", errMalformed, maxStream)
	}
	record := make([]byte, n)
	if _, err := io.ReadFull(s.Conn, record); err != nil {
		return unexpected(err)
	}
	if err := s.openRecord(record, length); err != nil {
		return err
	}
	s.read++
	s.t.count.streamBytesReceived.Add(uint64(len(length)) + uint64(n))
	return nil
}

// readPeerHeader reads the header that precedes the first record, and checks its direction and cluster.
func (s *stream) readPeerHeader() error {
	if _, err := io.ReadFull(s.Conn, s.peer[:]); err != nil {
		return err // io.EOF if nothing came at all
	}
	want := kindDialled
	if s.dialled {
		want = kindAccepted
	}
	if s.peer[0] != want {
		return errMalformed
	}
	if [8]byte(s.peer[1:headerLen]) != s.t.cluster {
		return errCluster
	}
	return nil
}

// openRecord decrypts a record into s.plain. The first record selects the key for the rest of the stream.
func (s *stream) openRecord(record []byte, length [4]byte) error {
	nonce := nonceOf(s.peer, s.read)
	aad := s.authenticated(s.peer, s.own, s.dialled, length)
	if s.opener != nil {
		// The key is known, so a failure means that the record was modified.
		plain, err := s.opener.Open(record[:0], nonce, record, aad)
		if err != nil {
			return errKey
		}
		s.plain = plain
		return nil
	}
	if err := s.openFirst(record, nonce, aad); err != nil {
		return err
	}
	if !streamStart(s.plain) {
		s.plain = nil
		return fmt.Errorf("%w: it begins with an unexpected message", errMalformed)
	}
	return nil
}

// openFirst decrypts the first record and selects the stream's key.
func (s *stream) openFirst(record, nonce, aad []byte) error {
	plain := make([]byte, 0, len(record)-tagLen)
	for _, k := range s.ring.keys {
		aead, err := k.derive(s.peer[headerLen:])
		if err != nil {
			return err
		}
		if opened, err := aead.Open(plain, nonce, record, aad); err == nil {
			s.opener, s.plain = aead, opened
			return nil
		}
	}
	return errKey
}

// Write encrypts and sends p. An accepted stream must read a record before it can write.
func (s *stream) Write(p []byte) (int, error) {
	if !s.dialled && s.opener == nil {
		return 0, errors.New("answering a stream before anything was received on it")
	}
	var out []byte
	if s.sealer == nil {
		s.own[0] = kindAccepted
		if s.dialled {
			s.own[0] = kindDialled
		}
		copy(s.own[1:], s.t.cluster[:])
		if _, err := rand.Read(s.own[headerLen:]); err != nil {
			return 0, err
		}
		aead, err := s.ring.keys[0].derive(s.own[headerLen:])
		if err != nil {
			return 0, err
		}
		s.sealer = aead
		out = append(out, s.own[:]...)
	}
	for rest := p; len(rest) > 0; {
		n := min(len(rest), maxRecord)
		var length [4]byte
		binary.BigEndian.PutUint32(length[:], uint32(n+tagLen))
		out = append(out, length[:]...)
		out = s.sealer.Seal(out, nonceOf(s.own, s.written), rest[:n], s.authenticated(s.own, s.peer, !s.dialled, length))
		s.written++
		rest = rest[n:]
	}
	if _, err := s.Conn.Write(out); err != nil {
		return 0, err
	}
	s.t.count.streamBytesSent.Add(uint64(len(out)))
	return len(p), nil
}

// authenticated returns a record's additional authenticated data. A record sent to the dialler also covers the
// dialler's salt.
func (s *stream) authenticated(sender, receiver [preambleLen]byte, toOpener bool, length [4]byte) []byte {
	b := append(make([]byte, 0, preambleLen+saltLen+len(length)), sender[:]...)
	if toOpener {
		b = append(b, receiver[headerLen:]...)
	}
	return append(b, length[:]...)
}

// nonceOf returns the last 12 of the 24 bytes of the nonce; the first 12 are in the derived key.
func nonceOf(preamble [preambleLen]byte, record uint64) []byte {
	n := append(make([]byte, 0, 12), preamble[headerLen+12:]...)
	return binary.BigEndian.AppendUint64(n, record)
}

// unexpected converts an EOF within a record to io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// Close closes the connection.
func (s *stream) Close() error {
	s.done()
	return s.Conn.Close()
}
