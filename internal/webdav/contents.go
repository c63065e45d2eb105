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

// maxObjects is the maximum number of objects that can be listed in one address book or calendar.
const mostContents = 100_000

// objectVersion identifies one version of an address book or calendar object by its file name and ETag.
type listed struct {
	base string
	tag  string
	info fs.FileInfo // nil for a deleted object and in a saved sync state
}

func byBase(a, b listed) int { return strings.Compare(a.base, b.base) }

// listObjects returns the objects of an address book or calendar, sorted by name.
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

// mtimeGranularity is an upper bound on the interval within which two writes to a file can get the same modification
// time.
const tick = 12 * time.Millisecond

// unstableTag replaces the ETag of a file that is so recent that another write might not change its modification time.
// It is treated as different from every tag, including itself, so the next sync reports the object again.
const unsettled = "?"

// listStableObjects is like listObjects, but guarantees that any later change to an object results in a different tag.
// Other programs can write a file twice within one kernel clock tick, so recently modified files are checked again
// after a delay, and get unstableTag if they keep changing.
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

// statObject returns the file info of an object, or nil if it is missing, inaccessible or not a regular file.
func (c *call) entry(name string) (fs.FileInfo, error) {
	info, err := c.look(name)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ELOOP) || info != nil && !info.Mode().IsRegular() {
		return nil, nil
	}
	return info, err
}

// diffObjects compares a saved sync state with a current listing. changed lists the added, modified and deleted objects
// by name. complete is the listing plus any objects that it missed: reading a directory can skip files that are being
// replaced, so an object counts as deleted only after a stat by name.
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
