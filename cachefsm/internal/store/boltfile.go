package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/cachefsm/damage"
)

// The layout of a bbolt file, format version 2. Numbers are in the machine's byte order.
const (
	boltMagic   = 0xED0CDAED
	boltVersion = 2

	pageHeaderSize   = 16 // page ID (8 bytes), type (2), element count (2), number of overflow pages (4)
	elementSize      = 16
	bucketHeaderSize = 16 // root page (8), sequence (8)
	metaSize         = 64

	branchPage   = 0x01
	leafPage     = 0x02
	freelistPage = 0x10

	bucketElement = 1
	noFreelist    = math.MaxUint64
	maxTreeDepth  = 64
)

var native = binary.NativeEndian

// checkBolt verifies the structure of a raft-boltdb file, and the term and vote in it. It only reads. bbolt maps a file
// into memory and trusts its contents, so damage causes SIGBUS, an endless recursion, or a panic on a goroutine that the
// caller cannot recover.
//
// It records the log entries that it passes in sizes.
func checkBolt(path string, sizes *entrySizes) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return err
	}

	b := boltFile{file: f, sizes: sizes, used: map[uint64]bool{}, requested: map[uint64]bool{}}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // only a hint; see readAround
	if err := b.check(uint64(info.Size())); err != nil {
		return &damage.Error{Path: path, Cause: err}
	}
	return nil
}

type boltFile struct {
	file  *os.File
	sizes *entrySizes
	boltMeta
	used      map[uint64]bool // pages that have been read or are free
	requested map[uint64]bool // offsets of the chunks that readAround has requested
}

// readAround asks the kernel to load the chunk of the file that contains offset. It replaces the kernel's readahead,
// which caches a file in large folios. Linux counts a whole folio as written when bbolt later changes one page in it.
func (b *boltFile) readAround(offset uint64) {
	const chunkSize = 128 << 10
	if start := offset - offset%chunkSize; !b.requested[start] {
		b.requested[start] = true
		_ = unix.Fadvise(int(b.file.Fd()), int64(start), chunkSize, unix.FADV_WILLNEED) // only a hint
	}
}

type boltMeta struct{ pageSize, root, freelist, pages, txid uint64 }

func (b *boltFile) check(size uint64) (err error) {
	if size < 4*4096 {
		return fmt.Errorf("it is truncated to %d bytes", size)
	}

	// Both meta pages must be valid. bbolt would fall back to the older one, and so lose the last transaction. A power
	// loss cannot tear one, because its fields are within one sector.
	b.boltMeta, err = b.readMeta(0)
	if err != nil {
		return err
	}

	second, err := b.readMeta(b.pageSize)
	if err != nil {
		return err
	}

	if second.txid > b.txid {
		b.boltMeta = second
	}
	if size/b.pageSize < b.pages {
		return fmt.Errorf("it is truncated to %d of %d bytes", size, b.pages*b.pageSize)
	}

	var found []string
	var hasVote, hasVoteTerm bool
	err = b.walk(b.root, 0, nil, nil, func(flags uint32, name, bucket []byte) error {
		if flags != bucketElement || len(bucket) < bucketHeaderSize {
			return errors.New("invalid bucket header")
		}

		found = append(found, string(name))
		each := func(flags uint32, key, value []byte) error {
			switch {
			case flags != 0:
				return errors.New("unexpected nested bucket")
			case string(name) == "logs":
				if len(key) != 8 {
					return errors.New("invalid entry index")
				}
				b.sizes.record(binary.BigEndian.Uint64(key), len(value))
			case bytes.Equal(key, keyVote):
				hasVote = true
			case len(value) < 8 || !bytes.Equal(value[8:], checksum(key, value[:8])): // a number; this also detects a damaged key
				return fmt.Errorf("the value of %q does not match its checksum", key)
			case bytes.Equal(key, keyVoteTerm):
				hasVoteTerm = true
			}
			return nil
		}

		if root := native.Uint64(bucket); root != 0 {
			return b.walk(root, 0, nil, nil, each)
		}

		inline := bucket[bucketHeaderSize:]
		if len(inline) < pageHeaderSize || native.Uint16(inline[8:]) != leafPage {
			return errors.New("invalid inline bucket")
		}
		return b.walkPage(inline, 0, nil, nil, each)
	})
	if err != nil {
		return err
	}

	if len(found) > 0 && !slices.Equal(found, []string{"conf", "logs"}) {
		return fmt.Errorf("it has the buckets %q", found)
	}
	if hasVoteTerm && !hasVote {
		return errors.New("the vote is missing")
	}
	return b.checkFreelist()
}

func (b *boltFile) readMeta(offset uint64) (boltMeta, error) {
	page := make([]byte, pageHeaderSize+metaSize)
	if _, err := b.file.ReadAt(page, int64(offset)); err != nil {
		return boltMeta{}, fmt.Errorf("read meta page: %w", err)
	}

	m := page[pageHeaderSize:]
	sum := fnv.New64a()
	sum.Write(m[:metaSize-8])
	meta := boltMeta{
		pageSize: uint64(native.Uint32(m[8:])), root: native.Uint64(m[16:]), freelist: native.Uint64(m[32:]),
		pages: native.Uint64(m[40:]), txid: native.Uint64(m[48:]),
	}
	if native.Uint32(m) != boltMagic || native.Uint32(m[4:]) != boltVersion || native.Uint64(m[56:]) != sum.Sum64() ||
		meta.pageSize < uint64(len(page)) || native.Uint64(page) != min(offset, 1) {
		return meta, fmt.Errorf("invalid meta page at offset %d", offset)
	}
	return meta, nil
}

// claim marks a page as used. Each page has one use, which also rules out cycles.
func (b *boltFile) claim(id uint64) error {
	if id < 2 || id >= b.pages || b.used[id] {
		return fmt.Errorf("invalid reference to page %d", id)
	}
	b.used[id] = true
	return nil
}

// readPage claims and returns a page together with its overflow pages.
func (b *boltFile) readPage(id uint64) ([]byte, error) {
	if err := b.claim(id); err != nil {
		return nil, err
	}

	b.readAround(id * b.pageSize)
	var header [pageHeaderSize]byte
	if _, err := b.file.ReadAt(header[:], int64(id*b.pageSize)); err != nil {
		return nil, err
	}

	if native.Uint64(header[:]) != id {
		return nil, fmt.Errorf("page %d has an invalid header", id)
	}

	overflow := uint64(native.Uint32(header[12:]))
	for i := range overflow {
		if err := b.claim(id + 1 + i); err != nil {
			return nil, err
		}
	}

	page := make([]byte, (1+overflow)*b.pageSize)
	_, err := b.file.ReadAt(page, int64(id*b.pageSize))
	return page, err
}

type leafFunc func(flags uint32, key, value []byte) error

// walk calls each for the leaf elements below page id. The first key must be first, and all keys must be less than
// limit; nil means no constraint.
func (b *boltFile) walk(id uint64, depth int, first, limit []byte, each leafFunc) error {
	page, err := b.readPage(id)
	if err != nil {
		return err
	}
	return b.walkPage(page, depth, first, limit, each)
}

func (b *boltFile) walkPage(page []byte, depth int, first, limit []byte, each leafFunc) error {
	elements, ok := parseElements(page)
	if ok && len(elements) > 0 {
		ok = (first == nil || bytes.Equal(elements[0].key, first)) && (limit == nil || bytes.Compare(elements[len(elements)-1].key, limit) < 0)
	}

	if !ok || depth > maxTreeDepth {
		return fmt.Errorf("page %d has invalid contents", native.Uint64(page))
	}

	for i, e := range elements {
		var err error
		switch {
		case native.Uint16(page[8:]) == leafPage:
			err = each(e.flags, e.key, e.value)
		case i+1 < len(elements):
			err = b.walk(e.child, depth+1, e.key, elements[i+1].key, each)
		default:
			err = b.walk(e.child, depth+1, e.key, limit, each)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// element is an element of a branch page (key and child) or of a leaf page (flags, key and value).
type element struct {
	key, value []byte
	flags      uint32
	child      uint64
}

// parseElements decodes a branch or leaf page. bbolt writes the keys and values directly after the element headers, in
// order and without gaps. Requiring that layout also detects a damaged count, offset or length.
func parseElements(page []byte) (elements []element, ok bool) {
	kind := native.Uint16(page[8:])
	count := uint64(native.Uint16(page[10:]))
	next := pageHeaderSize + count*elementSize
	if (kind != branchPage && kind != leafPage) || next > uint64(len(page)) {
		return nil, false
	}

	if count == 0 {
		return nil, kind == leafPage && isZero(page[pageHeaderSize:])
	}

	for i := range count {
		at := pageHeaderSize + i*elementSize
		field := func(n uint64) uint64 { return uint64(native.Uint32(page[at+4*n:])) }
		var e element
		var offset, keySize, valueSize uint64
		if kind == leafPage {
			e.flags = uint32(field(0))
			offset = field(1)
			keySize = field(2)
			valueSize = field(3)
		} else {
			offset = field(0)
			keySize = field(1)
			e.child = native.Uint64(page[at+8:])
		}

		end := next + keySize + valueSize
		if at+offset != next || keySize == 0 || end > uint64(len(page)) {
			return nil, false
		}

		e.key = page[next : next+keySize]
		e.value = page[next+keySize : end]
		next = end
		if i > 0 && bytes.Compare(elements[i-1].key, e.key) >= 0 {
			return nil, false
		}
		elements = append(elements, e)
	}
	return elements, true
}

// checkFreelist verifies that no free page is in use. It must be called after the tree has been walked.
func (b *boltFile) checkFreelist() error {
	if b.freelist == noFreelist {
		return nil
	}

	page, err := b.readPage(b.freelist)
	if err != nil {
		return err
	}

	count := uint64(native.Uint16(page[10:]))
	ids := page[pageHeaderSize:]
	if count == math.MaxUint16 { // the real count is the first element
		count = native.Uint64(ids)
		ids = ids[8:]
	}

	if native.Uint16(page[8:]) != freelistPage || count > uint64(len(ids)/8) {
		return errors.New("invalid freelist")
	}

	for i := range count {
		if err := b.claim(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}

func isZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }
