package webdav

import (
	"net/http"
	"strings"
)

// Reach describes what a request affects besides the resource at its own path, so that the caller can authorize it. The paths
// are decoded URL paths.
type Reach struct {
	Paths []string // the spellings of the Destination
	Trees []string // each ends in a slash; the request affects everything below it, if it is a collection
}

// Reach returns the reach of a request for the decoded URL path. It omits a path that Serve will reject.
func (s *Server) Reach(r *http.Request, path string) (reach Reach) {
	if !methods[r.Method].recursive && r.Method != "PROPFIND" {
		return reach
	}

	m, rest := s.mountOf(path)
	name, _, err := cleanName(rest)
	if m == nil || err != nil {
		return reach
	}

	d := &davRequest{s: s, r: r}
	if d.affectsDescendants() {
		reach.Trees = append(reach.Trees, m.urlPath(name)+"/")
	}
	if r.Method != "COPY" && r.Method != "MOVE" {
		return reach
	}

	other, to, slash, err := d.resolveURL(r.Header.Get("Destination"))
	if other != m || err != nil {
		return reach
	}

	destination := m.urlPath(to)
	fromCollection := s.NamesCollection(r, path)
	if !slash || !fromCollection {
		reach.Paths = append(reach.Paths, destination)
	}
	if fromCollection || s.NamesCollection(r, destination) {
		reach.Paths = append(reach.Paths, destination+"/")
	}
	reach.Trees = append(reach.Trees, destination+"/") // even with Depth: 0, the request replaces all of it
	return reach
}

// affectsDescendants reports whether the request reads, changes or locks all descendants of its own resource.
func (d *davRequest) affectsDescendants() bool {
	switch d.r.Method {
	case "PROPFIND":
		return d.s.cfg.Infinity > 0 && d.depth() != "0" && d.depth() != "1"
	case "LOCK":
		return d.depth() != "0" && d.r.ContentLength != 0 // a refresh has no body and no depth
	case "COPY":
		return d.depth() != "0"
	}
	return true
}

// urlPath returns the decoded URL path of name, without a final slash.
func (m *mount) urlPath(name string) string { return strings.TrimSuffix(m.collectionPath(name), "/") }
