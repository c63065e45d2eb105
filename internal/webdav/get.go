package webdav

import "net/http"

// serveGet handles GET and HEAD. Files support range and conditional requests (RFC 9110); collections get an HTML
// listing.
func (c *davRequest) serveGet() error {
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.checkIfHeader(info); err != nil {
		return err
	}
	if info.IsDir() {
		return c.serveListing()
	}
	if c.trailingSlash {
		return errStatus(http.StatusNotFound)
	}
	if !info.Mode().IsRegular() {
		return errStatus(http.StatusForbidden)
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
		return errStatus(http.StatusForbidden)
	}
	header := c.w.Header()
	kind := c.contentType(c.name)
	if kind == "" {
		kind = "application/octet-stream"
	}
	header.Set("Content-Type", kind)
	header.Set("ETag", entityTag(info))
	c.setChecksumHeader(f, info)
	http.ServeContent(c.w, c.r, "", info.ModTime(), f)
	return nil
}
