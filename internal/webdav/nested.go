package webdav

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
)

// A share can be inside another by its URL, by its directory, or by both. The inner share may be read-only or have its
// own routing rules, which a request to the outer share must not bypass.

// inOtherShare reports whether the URL of name belongs to an inner share. A request has such a name only if its case
// differs from that share's prefix.
func (d *davRequest) inOtherShare(name string) bool {
	return slices.ContainsFunc(d.s.mounts, func(m *mount) bool {
		return len(m.prefix) > len(d.m.prefix) && d.isAtOrBelow(d.m.collectionPath(name), m.prefix)
	})
}

// containsShare reports whether the URL or the directory of another share is at or below name. Directories are compared
// as configured, because resolving them could block on another share's file system.
func (d *davRequest) containsShare(name string) bool {
	return slices.ContainsFunc(d.s.mounts, func(m *mount) bool {
		switch {
		case m == d.m:
			return false
		case d.isAtOrBelow(m.prefix, d.m.collectionPath(name)):
			return true
		case d.r.Method == "LOCK": // shares of the same files have the same locks
			return false
		}
		return d.isAtOrBelow(m.Dir, filepath.Join(d.m.Dir, name)) || d.isAtOrBelow(m.Dir, filepath.Join(d.t.dir, name))
	})
}

// isAtOrBelow reports whether path is top or a descendant of it. Either may have a trailing slash.
func (d *davRequest) isAtOrBelow(path, top string) bool {
	return strings.HasPrefix(d.foldPath(path+"/"), d.foldPath(strings.TrimSuffix(top, "/")+"/"))
}

func errContainsShare() error {
	return errStatusText(http.StatusForbidden, "this collection contains another share")
}
