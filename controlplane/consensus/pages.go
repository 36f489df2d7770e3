package consensus

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
)

// The bbolt file format, version 2. Integers are in host byte order. Pages 0 and 1 are meta pages, which transactions
// write alternately. The other pages form one B+ tree per bucket, and the root tree lists the buckets.
const (
	pageHeader  = 16 // id 8, flags 2, count 2, overflow 4
	elementSize = 16 // branch: pos 4, ksize 4, pgid 8; leaf: flags 4, pos 4, ksize 4, vsize 4
	bucketSize  = 16 // root pgid 8, sequence 8

	flagBranch = 0x01
	flagLeaf   = 0x02
	flagMeta   = 0x04

	leafIsBucket = 0x01

	metaMagic   = 0xED0CDAED
	metaVersion = 2
	metaSize    = 64 // magic 4, version 4, page size 4, flags 4, root 16, freelist 8, high water mark 8, txid 8, checksum 8

	noFreelist  = ^uint64(0)
	maxDepth    = 64 // real trees have fewer than ten levels
	inlineDepth = -1 // the depth of a page that is stored inside a value
)

var order = binary.NativeEndian

// meta is the content of a meta page.
type meta struct {
	pageSize uint32
	root     uint64 // page of the root bucket
	freelist uint64
	high     uint64 // pages from here on are not in use
	txid     uint64
}

func parseMeta(page []byte) (meta, error) {
	if order.Uint16(page[8:]) != flagMeta {
		return meta{}, fmt.Errorf("it is not a meta page")
	}
	b := page[pageHeader : pageHeader+metaSize]
	switch {
	case order.Uint32(b) != metaMagic:
		return meta{}, fmt.Errorf("it lacks bbolt's magic number")
	case order.Uint32(b[4:]) != metaVersion:
		return meta{}, fmt.Errorf("it has format version %d, not %d", order.Uint32(b[4:]), metaVersion)
	}
	h := fnv.New64a()
	_, _ = h.Write(b[:metaSize-8])
	if h.Sum64() != order.Uint64(b[metaSize-8:]) {
		return meta{}, fmt.Errorf("its checksum is wrong")
	}
	return meta{
		pageSize: order.Uint32(b[8:]),
		root:     order.Uint64(b[16:]),
		freelist: order.Uint64(b[32:]),
		high:     order.Uint64(b[40:]),
		txid:     order.Uint64(b[48:]),
	}, nil
}

// pages checks a bbolt file without bbolt.
type pages struct {
	file    io.ReaderAt
	size    int64
	meta    meta
	seen    map[uint64]bool     // pages that a tree uses
	buckets map[string][][]byte // keys of each bucket that is not the log, by its name
}

// checkPages verifies a file's structure before bbolt opens it. bbolt panics on corrupt pages, sometimes on its own
// goroutines. Both meta pages must be valid. Otherwise bbolt could fall back to the older one and silently lose its
// last transaction, which may hold a vote or an acknowledged entry. empty reports a file that was created but never
// written.
func checkPages(file io.ReaderAt, size int64) (empty bool, err error) {
	p := &pages{file: file, size: size, seen: map[uint64]bool{}, buckets: map[string][][]byte{}}
	if err := p.readMeta(); err != nil {
		return false, err
	}
	if p.meta.freelist != noFreelist && p.meta.txid > 1 { // a new file has an empty one
		return false, fmt.Errorf("it holds a free list, which overlayd never writes")
	}
	if err := p.tree(p.meta.root, bounds{}, 0, p.rootElement); err != nil {
		return false, err
	}
	return len(p.buckets) == 0, p.checkBuckets()
}

func (p *pages) readMeta() error {
	const smallest = 4096 // smallest page size on Linux
	head := make([]byte, smallest)
	if n, err := p.file.ReadAt(head, 0); err != nil {
		return fmt.Errorf("only %d bytes of its first page can be read: %w", n, err)
	}
	m0, err := parseMeta(head)
	if err != nil {
		return fmt.Errorf("meta page 0: %w", err)
	}
	if s := m0.pageSize; s < smallest || s > 1<<16 || s&(s-1) != 0 {
		return fmt.Errorf("meta page 0: a page size of %d bytes is not possible", s)
	}
	if n, err := p.file.ReadAt(head, int64(m0.pageSize)); err != nil {
		return fmt.Errorf("only %d bytes of its second page can be read: %w", n, err)
	}
	m1, err := parseMeta(head)
	if err != nil {
		return fmt.Errorf("meta page 1: %w", err)
	}
	p.meta = m0
	if m1.txid > m0.txid {
		p.meta = m1
	}
	if m0.pageSize != m1.pageSize || m0.txid+1 != m1.txid && m1.txid+1 != m0.txid {
		return fmt.Errorf("its meta pages do not belong together (transactions %d and %d)", m0.txid, m1.txid)
	}
	if have := p.size / int64(p.meta.pageSize); p.meta.high > uint64(have) {
		return fmt.Errorf("it is cut off: %d pages are in use, %d are there", p.meta.high, have)
	}
	return nil
}

// bounds is the key range of a subtree: min <= key < max; nil = unbounded.
type bounds struct{ min, max []byte }

func (b bounds) check(key []byte) error {
	if b.min != nil && bytes.Compare(key, b.min) < 0 || b.max != nil && bytes.Compare(key, b.max) >= 0 {
		return fmt.Errorf("key %x does not belong there", key)
	}
	return nil
}

// tree checks the tree below a page and calls leaf for each of its elements.
func (p *pages) tree(id uint64, within bounds, depth int, leaf func(flags uint32, key, value []byte) error) error {
	if depth > maxDepth {
		return fmt.Errorf("page %d: the tree is too deep", id)
	}
	page, err := p.read(id)
	if err != nil {
		return err
	}
	if err := p.elements(page, within, depth, leaf); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	return nil
}

// read returns a page with its overflow pages and marks them as seen.
func (p *pages) read(id uint64) ([]byte, error) {
	if id < 2 || id >= p.meta.high {
		return nil, fmt.Errorf("page %d is referred to, but the file has pages 2 to %d", id, p.meta.high-1)
	}
	size := int64(p.meta.pageSize)
	head := make([]byte, pageHeader)
	if _, err := p.file.ReadAt(head, int64(id)*size); err != nil {
		return nil, fmt.Errorf("page %d: %w", id, err)
	}
	if got := order.Uint64(head); got != id {
		return nil, fmt.Errorf("page %d says that it is page %d", id, got)
	}
	more := uint64(order.Uint32(head[12:]))
	if more >= p.meta.high-id {
		return nil, fmt.Errorf("page %d: some of its %d overflow pages are missing", id, more)
	}
	for i := id; i <= id+more; i++ {
		if p.seen[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		p.seen[i] = true
	}
	page := make([]byte, int64(1+more)*size)
	if _, err := p.file.ReadAt(page, int64(id)*size); err != nil {
		return nil, fmt.Errorf("page %d: %w", id, err)
	}
	return page, nil
}

// elements checks the elements of a page. An inline page, stored inside a value, must have no children.
func (p *pages) elements(page []byte, within bounds, depth int, leaf func(uint32, []byte, []byte) error) error {
	flags, count := order.Uint16(page[8:]), int(order.Uint16(page[10:]))
	if flags != flagLeaf && flags != flagBranch {
		return fmt.Errorf("its type %#x is not possible", flags)
	}
	if pageHeader+count*elementSize > len(page) {
		return fmt.Errorf("%d elements do not fit", count)
	}
	if flags == flagBranch && count == 0 {
		return fmt.Errorf("the branch page has no children")
	}
	all, err := parseElements(page, count, flags == flagLeaf, within)
	if err != nil {
		return err
	}
	if flags == flagBranch {
		return p.children(all, within, depth, leaf)
	}
	for _, e := range all {
		if err := leaf(e.flags, e.key, e.value); err != nil {
			return err
		}
	}
	return nil
}

// pageElement is an entry of a page. That of a leaf has flags and a value, and that of a branch has a child.
type pageElement struct {
	flags      uint32
	child      uint64
	key, value []byte
}

// parseElements returns the elements of a page. Their keys must ascend and be within bounds.
func parseElements(page []byte, count int, isLeaf bool, within bounds) ([]pageElement, error) {
	all := make([]pageElement, count)
	for i := range all {
		e, err := parseElement(page, i, isLeaf)
		if err != nil {
			return nil, err
		}
		if i > 0 && bytes.Compare(all[i-1].key, e.key) >= 0 {
			return nil, fmt.Errorf("its keys are not in order at element %d", i)
		}
		mayBeStale := !isLeaf && i == 0 // bbolt does not keep the first key of a branch up to date
		if err := within.check(e.key); err != nil && !mayBeStale {
			return nil, err
		}
		all[i] = e
	}
	return all, nil
}

// parseElement returns element i of a page. The caller has checked that the element's header is inside the page.
func parseElement(page []byte, i int, isLeaf bool) (e pageElement, err error) {
	at := pageHeader + i*elementSize
	header := page[at:]
	var offset, keySize, valueSize uint32
	if isLeaf {
		e.flags = order.Uint32(header)
		offset = order.Uint32(header[4:])
		keySize = order.Uint32(header[8:])
		valueSize = order.Uint32(header[12:])
	} else {
		offset = order.Uint32(header)
		keySize = order.Uint32(header[4:])
		e.child = order.Uint64(header[8:])
	}
	keyStart := uint64(at) + uint64(offset)
	valueStart := keyStart + uint64(keySize)
	end := valueStart + uint64(valueSize)
	if keySize == 0 || end > uint64(len(page)) {
		return e, fmt.Errorf("element %d extends past the end of the page", i)
	}
	e.key, e.value = page[keyStart:valueStart], page[valueStart:end]
	return e, nil
}

// children checks the subtrees of a branch page. Each holds the keys from its own element's up to the next element's.
func (p *pages) children(all []pageElement, within bounds, depth int, leaf func(uint32, []byte, []byte) error) error {
	if depth == inlineDepth {
		return fmt.Errorf("an inline bucket has child pages")
	}
	for i, e := range all {
		below := bounds{min: e.key, max: within.max}
		if i == 0 {
			below.min = within.min // bbolt does not keep the first key of a branch up to date
		}
		if i+1 < len(all) {
			below.max = all[i+1].key
		}
		if err := p.tree(e.child, below, depth+1, leaf); err != nil {
			return err
		}
	}
	return nil
}

// rootElement checks a bucket.
func (p *pages) rootElement(flags uint32, name, value []byte) error {
	if flags != leafIsBucket {
		return fmt.Errorf("%q is not a bucket", name)
	}
	if len(value) < bucketSize {
		return fmt.Errorf("the bucket %q has only %d bytes", name, len(value))
	}
	keys := [][]byte{}
	take := func(flags uint32, key, _ []byte) error {
		if flags != 0 {
			return fmt.Errorf("there is a bucket in the bucket %q", name)
		}
		if string(name) != logBucket {
			keys = append(keys, bytes.Clone(key))
		} else if len(key) != 8 {
			return fmt.Errorf("the key %x is not an index", key)
		}
		return nil
	}
	root := order.Uint64(value)
	var err error
	if root == 0 {
		inline := value[bucketSize:]
		if len(inline) < pageHeader {
			return fmt.Errorf("the bucket %q is cut off", name)
		}
		err = p.elements(inline, bounds{}, inlineDepth, take)
	} else {
		err = p.tree(root, bounds{}, 0, take)
	}
	p.buckets[string(name)] = keys
	return err
}

// checkBuckets detects missing data. Both buckets are created in one transaction, and the term is always stored before
// an entry or a vote.
func (p *pages) checkBuckets() error {
	_, logs := p.buckets[logBucket]
	conf, stable := p.buckets[stableBucket]
	switch {
	case !logs && !stable && len(p.buckets) == 0 && p.meta.txid <= 2:
		return nil // power failed right after the file was created
	case !logs || !stable || len(p.buckets) != 2:
		return fmt.Errorf("it does not hold the buckets %q and %q", logBucket, stableBucket)
	}
	have := map[string]bool{}
	for _, k := range conf {
		switch string(k) {
		case keyTerm, keyVoteTerm, keyVoteFor:
			have[string(k)] = true
		default:
			return fmt.Errorf("the key %q is not one that Raft uses", k)
		}
	}
	partialVote := have[keyVoteFor] && !have[keyVoteTerm]
	voteWithoutTerm := (have[keyVoteTerm] || have[keyVoteFor]) && !have[keyTerm]
	if partialVote || voteWithoutTerm {
		return fmt.Errorf("the term or the vote of this node is missing")
	}
	return nil
}
