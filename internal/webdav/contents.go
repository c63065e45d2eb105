package webdav

import (
	"errors"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"
)

// mostContents is how many entries a book can have.
const mostContents = 100_000

// listed is an entry of a book at one moment.
type listed struct {
	base string
	tag  string
	info fs.FileInfo // nil in a state that was kept, and of what is gone
}

func byBase(a, b listed) int { return strings.Compare(a.base, b.base) }

// contents are the entries of a book, by name.
func (c *call) contents(dir string) (all []listed, err error) {
	err = c.t.entries(dir, func(base string, info fs.FileInfo) error {
		if c.denied(base) || !info.Mode().IsRegular() {
			return nil
		}
		if len(all) >= mostContents {
			return failCondition(http.StatusInsufficientStorage, "number-of-matches-within-limits")
		}
		all = append(all, listed{base, entityTag(info), info})
		return c.r.Context().Err()
	})
	slices.SortFunc(all, byBase)
	return all, err
}

// tick is longer than the time in which two changes of a file can have the same time.
const tick = 12 * time.Millisecond

// unsettled is the tag of an entry that may change once more without another time. It is equal to no tag, not even to
// itself: the entry is told again.
const unsettled = "?"

// settled are the contents, where the tag of an entry that is changed later differs from the one here. Other programs
// can write a file twice within a tick of the kernel's clock: what was changed a moment ago is looked at again.
func (c *call) settled(dir string) ([]listed, error) {
	looked := time.Now()
	all, err := c.contents(dir)
	if err != nil {
		return nil, err
	}
	for round := range 4 {
		fresh := 0
		from, to := looked.Add(-tick), time.Now().Add(tick)
		for i := range all {
			if e := &all[i]; e.info != nil && e.info.ModTime().After(from) && e.info.ModTime().Before(to) {
				e.tag = unsettled
				fresh++
			}
		}
		if fresh == 0 || round == 3 {
			break
		}
		select {
		case <-time.After(tick):
		case <-c.r.Context().Done():
			return nil, c.r.Context().Err()
		}
		looked = time.Now()
		for i := range all {
			if e := &all[i]; e.tag == unsettled {
				if e.info, err = c.entry(join(dir, e.base)); err != nil {
					return nil, err
				}
				e.tag = entityTag(e.info)
			}
		}
	}
	return slices.DeleteFunc(all, func(e listed) bool { return e.info == nil }), nil
}

// entry is the file of an entry, or nil.
func (c *call) entry(name string) (fs.FileInfo, error) {
	info, err := c.look(name)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ELOOP) || info != nil && !info.Mode().IsRegular() {
		return nil, nil
	}
	return info, err
}

// difference is what became of the entries of an old state: those that are new or others, and those that are gone, by
// name. now has what was missed in it: a directory that is read while files are replaced may not show them, so
// nothing is called gone before it was looked for by its name.
func (c *call) difference(dir string, old, now []listed) (changed, complete []listed, err error) {
	complete = now
	for _, was := range old {
		if _, found := slices.BinarySearchFunc(now, was, byBase); found {
			continue
		}
		info, err := c.entry(join(dir, was.base))
		if err != nil {
			return nil, nil, err
		}
		if info == nil {
			changed = append(changed, listed{base: was.base})
		} else {
			complete = append(complete, listed{was.base, unsettled, info})
		}
	}
	slices.SortFunc(complete, byBase)
	for _, e := range complete {
		if i, found := slices.BinarySearchFunc(old, e, byBase); !found || old[i].tag != e.tag || e.tag == unsettled {
			changed = append(changed, e)
		}
	}
	slices.SortFunc(changed, byBase)
	return changed, complete, nil
}
