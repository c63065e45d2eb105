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
)

// Small files are kept in memory, with the lines of their heads.
const (
	MaxCachedFileSize = 64 << 10
	defaultCache      = 32 << 20
	entryCost         = 512 // what an entry takes beside the file's bytes, about
)

// stored is a file as it was when it was last looked at. It is never changed.
type stored struct {
	info os.FileInfo
	data []byte // nil: it is not small, and is in open
	open *os.File
	at   place
	real string // where the name leads to, when it does not tell a content type
	err  error  // why there is no file

	etag         string
	etagLine     []string
	lengthLine   []string
	modifiedLine []string
}

func (s *stored) close() {
	if s.open != nil {
		s.open.Close()
	}
}

// place is where a file is asked for: a name below a folder, or a path when there is none.
type place struct {
	folder *folder
	name   string
}

// path is where that is on this machine.
func (p place) path() string {
	switch {
	case p.folder == nil:
		return p.name
	case strings.Trim(p.name, "/") == "":
		return p.folder.path
	}
	return p.folder.path + "/" + relative(p.name)
}

// memory keeps small files, and for a moment what is not there.
type memory struct {
	limit int64
	now   func() time.Time

	mu    sync.RWMutex
	files map[place]*held
	bytes int64
}

// held is a stored file, and when it was last compared with the one on disk.
type held struct {
	*stored
	checked atomic.Int64
	cost    int64
}

func newMemory(limit int64) *memory {
	return &memory{limit: limit, now: time.Now, files: map[place]*held{}}
}

// find gives the file at p. Who gets one that is open closes it. That a file is missing is remembered too when
// missing says so: not for names that clients make up.
func (m *memory) find(p place, safe []*folder, missing bool) *stored {
	now := m.now()
	m.mu.RLock()
	h := m.files[p]
	m.mu.RUnlock()
	if h != nil && now.UnixNano()-h.checked.Load() < int64(recheck) {
		return h.stored
	}
	s := readFile(p, safe, now)
	if h != nil && h.err == nil && s.err == nil && s.data != nil && sameFile(h.info, s.info) && bytes.Equal(h.data, s.data) {
		h.checked.Store(now.UnixNano())
		return h.stored
	}
	if s.err == nil || missing || errors.Is(s.err, errDirectory) {
		m.keep(p, s, now)
	}
	return s
}

// sameFile tells a file from one that was put in its place, or changed.
func sameFile(a, b os.FileInfo) bool {
	return a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size() && os.SameFile(a, b)
}

func (m *memory) keep(p place, s *stored, now time.Time) {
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
	for other, h := range m.files { // in no order: whatever is asked for often is back soon
		if m.bytes+cost <= m.limit {
			break
		}
		m.bytes -= h.cost
		delete(m.files, other)
	}
	h := &held{stored: s, cost: cost}
	h.checked.Store(now.UnixNano())
	m.files[p] = h
	m.bytes += cost
}

var (
	errDirectory  = errors.New("it is a directory")
	errNotRegular = errors.New("it is no regular file")
)

// readFile opens the file and reads it when it is small.
func readFile(p place, safe []*folder, now time.Time) *stored {
	var f *os.File
	var err error
	if p.folder != nil {
		f, err = p.folder.openFile(p.name, safe, now)
	} else {
		f, err = os.OpenFile(p.name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}
	if err != nil {
		return &stored{err: err}
	}
	s := &stored{open: f, at: p}
	s.info, s.err = f.Stat()
	switch {
	case s.err != nil:
	case s.info.IsDir():
		s.err = errDirectory
	case !s.info.Mode().IsRegular():
		s.err = fmt.Errorf("%s: %w", p.name, errNotRegular)
	}
	if s.err == nil && s.info.Size() <= MaxCachedFileSize {
		s.data, s.err = readAll(f, s.info.Size())
	}
	if s.err != nil || s.data != nil {
		f.Close()
		s.open = nil
	}
	if s.err == nil {
		s.lines()
		if filepath.Ext(p.name) == "" {
			s.real, _ = filepath.EvalSymlinks(p.path()) // without it the type stays unknown
		}
	}
	return s
}

// readAll reads a file of the size it had a moment ago. One that is being written may be shorter by now.
func readAll(f *os.File, size int64) ([]byte, error) {
	data := make([]byte, size)
	n, err := io.ReadFull(f, data)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return nil, fs.ErrInvalid
	}
	return data[:n], err
}

func (s *stored) lines() {
	s.etag = `"` + strconv.FormatInt(s.info.ModTime().UnixNano(), 36) + "-" + strconv.FormatInt(s.info.Size(), 36) + `"`
	s.etagLine = []string{s.etag}
	s.lengthLine = []string{strconv.FormatInt(s.info.Size(), 10)}
	s.modifiedLine = []string{s.info.ModTime().UTC().Format(http.TimeFormat)}
}
