package static

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
)

// Files of up to MaxCachedFileSize bytes are cached in memory, together with their header values.
const (
	MaxCachedFileSize = 64 << 10
	defaultCacheBytes = 32 << 20
	entryCost         = 512 // approximate memory overhead of a cache entry, in bytes
)

// fileEntry is the immutable result of a file lookup: the metadata and contents of the file, or an error.
type fileEntry struct {
	info       os.FileInfo
	data       []byte // contents; nil for a large file, which is read from open
	open       *os.File
	location   fileLocation
	linkTarget string // symlink target, resolved only if the name has no extension
	untrusted  bool   // the file is in one of Config.Untrusted
	err        error  // why the lookup failed

	etag           string
	etagHeader     []string
	lengthHeader   []string
	modifiedHeader []string
}

func (s *fileEntry) close() {
	if s.open != nil {
		s.open.Close()
	}
}

// fileLocation identifies a file: a name relative to a root directory, or a full path if the directory is nil.
type fileLocation struct {
	root *rootDir
	name string
}

// path returns the file system path of the location.
func (p fileLocation) path() string {
	switch {
	case p.root == nil:
		return p.name
	case strings.Trim(p.name, "/") == "":
		return p.root.path
	}
	return p.root.path + "/" + relativeName(p.name)
}

// fileCache is a size-limited cache of small files and of some failed lookups.
type fileCache struct {
	limit     int64
	untrusted untrustedDirs
	protected *pathutil.Protected
	now       func() time.Time

	mu    sync.RWMutex
	files map[fileLocation]*cacheEntry
	bytes int64
}

// cacheEntry is a cached file and the time at which it was last compared with the disk.
type cacheEntry struct {
	*fileEntry
	checked atomic.Int64
	cost    int64
}

func newFileCache(limit int64) *fileCache {
	return &fileCache{limit: limit, now: time.Now, files: map[fileLocation]*cacheEntry{}}
}

// lookup returns the file at p, from the cache if possible. The caller must close the result. If cacheMiss is true, a
// failed lookup is cached too; it must be false for names that clients choose freely.
func (m *fileCache) lookup(p fileLocation, safe []*rootDir, cacheMiss bool) *fileEntry {
	now := m.now()
	m.mu.RLock()
	h := m.files[p]
	m.mu.RUnlock()
	if h != nil && now.UnixNano()-h.checked.Load() < int64(recheckInterval) {
		return h.fileEntry
	}
	s := readFile(p, safe, m.protected, now)
	s.untrusted = s.err == nil && m.untrusted.contain(p.path())
	if h != nil && h.err == nil && s.err == nil && s.data != nil && h.untrusted == s.untrusted && sameFile(h.info, s.info) &&
		bytes.Equal(h.data, s.data) {
		h.checked.Store(now.UnixNano())
		return h.fileEntry
	}
	if s.err == nil || cacheMiss || errors.Is(s.err, errDirectory) {
		m.store(p, s, now)
	}
	return s
}

// sameFile reports whether a and b describe the same file with the same size and modification time.
func sameFile(a, b os.FileInfo) bool {
	return a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size() && os.SameFile(a, b)
}

func (m *fileCache) store(p fileLocation, s *fileEntry, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.files[p]; old != nil {
		m.bytes -= old.cost
		delete(m.files, p)
	}
	cost := entryCost + int64(len(p.name)+len(s.data))
	if s.open != nil || cost > m.limit {
		return
	}
	for other, h := range m.files { // evict in random order; a popular file is soon cached again
		if m.bytes+cost <= m.limit {
			break
		}
		m.bytes -= h.cost
		delete(m.files, other)
	}
	h := &cacheEntry{fileEntry: s, cost: cost}
	h.checked.Store(now.UnixNano())
	m.files[p] = h
	m.bytes += cost
}

var (
	errDirectory  = errors.New("is a directory")
	errNotRegular = errors.New("not a regular file")
)

// readFile opens the file at p and, if it is small, reads it into memory.
func readFile(p fileLocation, safe []*rootDir, protected *pathutil.Protected, now time.Time) *fileEntry {
	var f *os.File
	var err error
	if p.root != nil {
		f, err = p.root.openFile(p.name, safe, now)
	} else {
		f, err = os.OpenFile(p.name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}
	if err != nil {
		return &fileEntry{err: err}
	}
	s := &fileEntry{open: f, location: p}
	s.info, s.err = f.Stat()
	switch {
	case s.err != nil:
	case s.info.IsDir():
		s.err = errDirectory
	case !s.info.Mode().IsRegular():
		s.err = fmt.Errorf("%s: %w", p.name, errNotRegular)
	case protected.Contains(f, s.info):
		s.err = fmt.Errorf("%s: %w", p.path(), pathutil.ErrProtected)
	}
	if s.err == nil && s.info.Size() <= MaxCachedFileSize {
		s.data, s.err = readAll(f, s.info.Size())
	}
	if s.err != nil || s.data != nil {
		f.Close()
		s.open = nil
	}
	if s.err == nil {
		s.formatHeaders()
		if filepath.Ext(p.name) == "" {
			s.linkTarget, _ = filepath.EvalSymlinks(p.path()) // on error the content type stays unknown
		}
	}
	return s
}

// readAll reads exactly size bytes from f. It returns fs.ErrInvalid if the file was truncated after its size was taken.
func readAll(f *os.File, size int64) ([]byte, error) {
	data := make([]byte, size)
	n, err := io.ReadFull(f, data)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return nil, fs.ErrInvalid
	}
	return data[:n], err
}

func (s *fileEntry) formatHeaders() {
	s.etag = `"` + strconv.FormatInt(s.info.ModTime().UnixNano(), 36) + "-" + strconv.FormatInt(s.info.Size(), 36) + `"`
	s.etagHeader = []string{s.etag}
	s.lengthHeader = []string{strconv.FormatInt(s.info.Size(), 10)}
	s.modifiedHeader = []string{s.info.ModTime().UTC().Format(http.TimeFormat)}
}
