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

// maxObjects is the maximum number of objects that can be listed in one address book.
const maxObjects = 100_000

// objectVersion identifies one version of an address book object by its file name and ETag.
type objectVersion struct {
	base string
	tag  string
	info fs.FileInfo // nil for a deleted object and in a saved sync state
}

func byBase(a, b objectVersion) int { return strings.Compare(a.base, b.base) }

// listObjects returns the objects of an address book, sorted by name.
func (d *davRequest) listObjects(dir string) (all []objectVersion, err error) {
	err = d.t.forEachEntry(dir, func(base string, info fs.FileInfo) error {
		if d.denied(base) || !info.Mode().IsRegular() {
			return nil
		}
		if len(all) >= maxObjects {
			return errPrecondition(http.StatusInsufficientStorage, "number-of-matches-within-limits")
		}
		all = append(all, objectVersion{base, entityTag(info), info})
		return d.r.Context().Err()
	})
	slices.SortFunc(all, byBase)
	return all, err
}

// mtimeGranularity is an upper bound on the interval within which two writes to a file can get the same modification
// time.
const mtimeGranularity = 12 * time.Millisecond

// unstableTag replaces the ETag of a file that is so recent that another write might not change its modification time.
// It is treated as different from every tag, including itself, so the next sync reports the object again.
const unstableTag = "?"

// listStableObjects is like listObjects, but guarantees that any later change to an object results in a different tag.
// Other programs can write a file twice within one kernel clock tick, so recently modified files are checked again
// after a delay, and get unstableTag if they keep changing.
func (d *davRequest) listStableObjects(dir string) ([]objectVersion, error) {
	listedAt := time.Now()
	all, err := d.listObjects(dir)
	if err != nil {
		return nil, err
	}

	for round := range 4 {
		recent := 0
		from := listedAt.Add(-mtimeGranularity)
		to := time.Now().Add(mtimeGranularity)
		for i := range all {
			if version := &all[i]; version.info != nil && version.info.ModTime().After(from) && version.info.ModTime().Before(to) {
				version.tag = unstableTag
				recent++
			}
		}

		if recent == 0 || round == 3 {
			break
		}

		select {
		case <-time.After(mtimeGranularity):
		case <-d.r.Context().Done():
			return nil, d.r.Context().Err()
		}

		listedAt = time.Now()
		for i := range all {
			if version := &all[i]; version.tag == unstableTag {
				version.info, err = d.statObject(join(dir, version.base))
				if err != nil {
					return nil, err
				}
				version.tag = entityTag(version.info)
			}
		}
	}
	return slices.DeleteFunc(all, func(version objectVersion) bool { return version.info == nil }), nil
}

// statObject returns the file info of an object, or nil if it is missing, inaccessible or not a regular file.
func (d *davRequest) statObject(name string) (fs.FileInfo, error) {
	info, err := d.statIfExists(name)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ELOOP) || (info != nil && !info.Mode().IsRegular()) {
		return nil, nil
	}
	return info, err
}

// diffObjects compares a saved sync state with a current listing. changed lists the added, modified and deleted objects
// by name. complete is the listing plus any objects that it missed: reading a directory can skip files that are being
// replaced, so an object counts as deleted only after a stat by name.
func (d *davRequest) diffObjects(dir string, old, now []objectVersion) (changed, complete []objectVersion, err error) {
	complete = now
	for _, prev := range old {
		if _, found := slices.BinarySearchFunc(now, prev, byBase); found {
			continue
		}
		info, err := d.statObject(join(dir, prev.base))
		if err != nil {
			return nil, nil, err
		}
		if info == nil {
			changed = append(changed, objectVersion{base: prev.base})
		} else {
			complete = append(complete, objectVersion{prev.base, unstableTag, info})
		}
	}

	slices.SortFunc(complete, byBase)
	for _, version := range complete {
		if i, found := slices.BinarySearchFunc(old, version, byBase); !found || old[i].tag != version.tag || version.tag == unstableTag {
			changed = append(changed, version)
		}
	}
	slices.SortFunc(changed, byBase)
	return changed, complete, nil
}
