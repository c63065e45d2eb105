package webdav

import "net/http"

// serveGet handles GET and HEAD. Files support range and conditional requests (RFC 9110); collections get an HTML
// listing.
func (c *call) serveGet() error {
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.ifLists(info); err != nil {
		return err
	}
	if info.IsDir() {
		return c.list()
	}
	if c.slash {
		return fail(http.StatusNotFound)
	}
	if !info.Mode().IsRegular() {
		return fail(http.StatusForbidden)
	}
	f, err := c.t.open(c.name)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err = f.Stat(); err != nil { // stat the open file: the name may have been replaced
		return err
	}
	if !info.Mode().IsRegular() {
		return fail(http.StatusForbidden)
	}
	head := c.w.Header()
	kind := c.media(c.name)
	if kind == "" {
		kind = "application/octet-stream"
	}
	head.Set("Content-Type", kind)
	head.Set("ETag", entityTag(info))
	head.Set("X-Content-Type-Options", "nosniff")
	c.tellSums(f, info)
	http.ServeContent(c.w, c.r, "", info.ModTime(), f)
	return nil
}
