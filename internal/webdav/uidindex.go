package webdav

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"time"

	"golang.org/x/sys/unix"
)

// uidIndex is the directory .cohort-uid of a book. It has a link for each UID, named by its hash, which leads to the name of the
// entry that has it, so that who stores an entry need not look at all others. It is there after a restart, and for every node.
//
// The link "complete" says for which state of the book this is so: the time of its directory, which changes with each name in it.
// Writers set that time to one with nanoseconds of its own, where the kernel puts that of its last tick: so any later change by
// another program gives a different one. What changes no name, as an editor that writes into a file, is seen after lookAgain.
// All who write to a book through a share hold uidTargets.
type uidIndex struct {
	f        *os.File
	complete bool
	looked   int64 // when all entries were looked at last, in Unix seconds
}

const (
	completeLink = "complete"
	lookAgain    = 10 * time.Minute
)

// indexDir makes the directory of the index where it is missing. Uploads begin their way there, too, as a file that comes into the
// directory of the book changes its time.
func (c *call) indexDir(dir string) (string, error) {
	name := join(dir, uidDir)
	if err := c.t.mkdir(name, 0o777); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	return name, nil
}

func (c *call) openIndex(dir string) (*uidIndex, error) {
	name, err := c.indexDir(dir)
	if err != nil {
		return nil, err
	}
	f, err := c.t.open(name)
	if err != nil {
		return nil, err
	}
	x := &uidIndex{f: f}
	var modified int64
	if _, err := fmt.Sscanf(x.read(completeLink), "%d %d", &modified, &x.looked); err == nil {
		info, err := c.t.stat(dir)
		x.complete = err == nil && info.ModTime().UnixNano() == modified && time.Since(time.Unix(x.looked, 0)).Abs() < lookAgain
	}
	return x, nil
}

// read is where a link leads; empty: there is none.
func (x *uidIndex) read(link string) string {
	var to [256]byte // names have 255 at most
	n, err := unix.Readlinkat(int(x.f.Fd()), link, to[:])
	if err != nil {
		return ""
	}
	return string(to[:n])
}

// write has a link lead somewhere else. Without it for a moment the index is not complete, or a UID free that nobody asks for.
func (x *uidIndex) write(link, to string) error {
	if x.read(link) == to {
		return nil
	}
	x.remove(link)
	return unix.Symlinkat(to, int(x.f.Fd()), link)
}

func (x *uidIndex) remove(link string) { _ = unix.Unlinkat(int(x.f.Fd()), link, 0) } // it is not there, or write fails

func uidLink(uid string) string {
	sum := sha256.Sum256([]byte(uid))
	return hex.EncodeToString(sum[:16])
}

// mark gives the directory of a book a time that it gets from nobody else, and says which.
func (c *call) mark(dir string) (modified int64, err error) {
	now := time.Now()
	return now.UnixNano(), c.t.setTime(dir, now)
}

// finish says that the index is complete, if the book has not changed since it was marked. Where times have no nanoseconds, or
// the directory is another user's, it never is.
func (x *uidIndex) finish(c *call, dir string, modified int64) error {
	if info, err := c.t.stat(dir); err != nil || info.ModTime().UnixNano() != modified {
		return err
	}
	return x.write(completeLink, fmt.Sprintf("%d %d", modified, x.looked))
}

// rebuild looks at all entries. What did not change since this process did so last is not read again. Where two have the same UID
// the index stays incomplete, as it can name but one.
func (c *call) rebuild(x *uidIndex, k *bookKind, dir string) (map[string]taggedUID, error) {
	modified, markErr := c.mark(dir)
	x.looked = time.Now().Unix()
	uids, err := c.uids(k, dir)
	if err != nil || markErr != nil {
		return uids, err
	}
	links := make(map[string]string, len(uids))
	twice := false
	for base, has := range uids {
		if has.uid == "" {
			continue
		}
		link := uidLink(has.uid)
		twice = twice || links[link] != ""
		links[link] = base
	}
	if twice {
		return uids, nil
	}
	names, err := x.f.Readdirnames(-1)
	if err != nil {
		return uids, nil // the next one tries again
	}
	for _, name := range names {
		if links[name] == "" && len(name) == len(uidLink("")) {
			x.remove(name) // of an entry that went
		}
	}
	for link, base := range links {
		if x.write(link, base) != nil {
			return uids, nil
		}
	}
	x.complete = x.finish(c, dir, modified) == nil
	return uids, nil
}

// uidOf is the UID of one entry; empty: it has none, or is not there.
func (c *call) uidOf(k *bookKind, name string) string {
	data, _, err := c.readEntry(name)
	if err != nil {
		return ""
	}
	_, uid, _ := k.read(data) // what is no entry has no UID
	return uid
}

// unique wants that no other entry of the book has the UID, and that one that is replaced has the same. The caller
// holds uidTargets, and says stored afterwards. moved is an entry that is about to lose its name; empty: there is none.
func (c *call) unique(k *bookKind, name, uid, moved string) error {
	if k == nil {
		return nil
	}
	dir, base := dirOf(name), path.Base(name)
	x, err := c.openIndex(dir)
	if err != nil {
		return err
	}
	defer x.f.Close()
	conflict := func(with string) error {
		return failEntry(http.StatusConflict, k, "no-uid-conflict", nil, c.m.href(join(dir, with), false))
	}
	if x.complete {
		if was := c.uidOf(k, name); was != "" && was != uid {
			return conflict(base)
		}
		other := x.read(uidLink(uid))
		if other != "" && other != base && join(dir, other) != moved && c.uidOf(k, join(dir, other)) == uid {
			return conflict(other)
		}
		c.indexed = true
		return nil
	}
	uids, err := c.rebuild(x, k, dir)
	if err != nil {
		return err
	}
	if was := uids[base].uid; was != "" && was != uid {
		return conflict(base)
	}
	for other, has := range uids {
		if has.uid == uid && other != base && join(dir, other) != moved {
			return conflict(other)
		}
	}
	c.indexed = x.complete
	return nil
}

// leaving is the UID of an entry that is about to go, if the index of its book has to follow.
func (c *call) leaving(k *bookKind) (uid string) {
	if k == nil {
		return ""
	}
	x, err := c.openIndex(dirOf(c.name))
	if err != nil {
		return ""
	}
	defer x.f.Close()
	if c.indexed = x.complete; c.indexed {
		uid = c.uidOf(k, c.name)
	}
	return uid
}

// indexUID has the index of a book follow a change by this request: the entry has the UID now, or, where it is gone, nobody. What
// fails here has the next writer look at all entries.
func (c *call) indexUID(name, uid string, gone bool) {
	if !c.indexed {
		return
	}
	dir := dirOf(name)
	x, err := c.openIndex(dir)
	if err != nil {
		return
	}
	defer x.f.Close()
	modified, err := c.mark(dir)
	if link := uidLink(uid); gone && x.read(link) == path.Base(name) {
		x.remove(link)
	} else if !gone && err == nil {
		err = x.write(link, path.Base(name))
	}
	if err == nil {
		_ = x.finish(c, dir, modified)
	}
}
