package webdav

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"time"
)

// A sync token names a state: the names and entity tags of all entries of a book. The state is a file in the book,
// named by the hash of what is in it, and never changes; what a client has missed is the difference between
// it and the book as it is. So nothing is missed whoever writes to the directory, on this node, on another
// one, or past all of them, and nodes that serve the same directory take each other's tokens. There is no log that
// writers would have to agree on.
const (
	stateDir    = reserved + "sync" // in a book
	statePrefix = "urn:x-cohort:sync:"

	mostStates      = 1000
	mostStatesBytes = 16 << 20 // of one book
	mostState       = 64 << 20 // unpacked
)

// errState says that there is no such state: it was too long ago, or is that of another book.
var errState = failCondition(http.StatusForbidden, "valid-sync-token")

// packState gives the text of a state, and its token.
func packState(entries []listed) (text []byte, token string) {
	for _, e := range entries {
		text = append(append(text, e.base...), 0) // neither a name nor a tag has a zero byte
		text = append(append(text, e.tag...), 0)
	}
	sum := sha256.Sum256(text)
	return text, statePrefix + hex.EncodeToString(sum[:16])
}

// unpackState reads the text of a state that has the token.
func unpackState(text []byte, token string) ([]listed, error) {
	fields := strings.Split(string(text), "\x00")
	if len(fields)%2 != 1 {
		return nil, errState
	}
	entries := make([]listed, 0, len(fields)/2)
	for i := 0; i+1 < len(fields); i += 2 {
		entries = append(entries, listed{base: fields[i], tag: fields[i+1]})
	}
	if _, is := packState(entries); is != token || !slices.IsSortedFunc(entries, byBase) {
		return nil, errState
	}
	return entries, nil
}

// stateFile is where the state of a token is kept. No token leads elsewhere.
func stateFile(dir, token string) (string, error) {
	hash, ok := strings.CutPrefix(token, statePrefix)
	if raw, err := hex.DecodeString(hash); !ok || err != nil || len(raw) != 16 || hash != strings.ToLower(hash) {
		return "", errState
	}
	return join(join(dir, stateDir), hash), nil
}

// loadState gives the state of a token. It is kept longer for that.
func (c *call) loadState(dir, token string) ([]listed, error) {
	name, err := stateFile(dir, token)
	if err != nil {
		return nil, err
	}
	f, err := c.t.open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errState
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(flate.NewReader(f), mostState))
	if err != nil {
		return nil, errState // damaged: the client begins anew
	}
	c.touch(name)
	return unpackState(text, token)
}

// touch has a state count as used now. One that cannot be touched is forgotten earlier.
func (c *call) touch(name string) { _ = c.t.setTime(name, time.Now()) }

// keepState has the state of a book in a file, and gives its token.
func (c *call) keepState(dir string, entries []listed) (token string, err error) {
	text, token := packState(entries)
	name, err := stateFile(dir, token)
	if err != nil {
		return "", err
	}
	if _, err := c.t.lstat(name); err == nil {
		c.touch(name)
		return token, nil
	}
	var packed bytes.Buffer
	w, err := flate.NewWriter(&packed, flate.BestSpeed)
	if err != nil {
		return "", err
	}
	if _, err = w.Write(text); err == nil {
		err = w.Close()
	}
	if err != nil {
		return "", err
	}
	passing := c.dead
	passing.disk = syncNone // without its state a client begins anew
	if err := passing.saveSidecar(name, packed.Bytes()); err != nil {
		return "", err
	}
	return token, c.forgetStates(join(dir, stateDir))
}

// forgetStates removes those that were not used for longest, where there are too many.
func (c *call) forgetStates(dir string) error {
	var all []fs.FileInfo
	var size int64
	err := c.t.entries(dir, func(_ string, info fs.FileInfo) error {
		all = append(all, info)
		size += info.Size()
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(all, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	for len(all) > 1 && (len(all) > mostStates || size > mostStatesBytes) {
		if err := c.t.remove(join(dir, all[0].Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err // another node may have been faster
		}
		size -= all[0].Size()
		all = all[1:]
	}
	return nil
}
