package static

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"net/http"
	"os"
	"strconv"

	"github.com/cohortd/cohort/router"
)

// xmlDir is xmldir:DIRECTORY, a listing of files and directories in the form of uWSGI's router_xmldir. One
// that cannot be read is a 404. Times are in UTC.
func (srv *Server) xmlDir(args string, s *router.Scope) (router.Action, error) {
	if args == "" {
		return nil, fmt.Errorf("it needs a directory")
	}
	fileName := s.FileName(args)
	return func(r *router.Request) router.Verdict {
		name, err := fileName(r)
		if err != nil {
			return notThere(r, err)
		}
		entries, err := os.ReadDir(name)
		if err != nil {
			return notThere(r, err)
		}
		path, _ := r.Var("PATH_INFO")
		body := listing(path, entries)
		r.Head(http.StatusOK, "")
		head := r.Header()
		head["Content-Type"] = []string{"application/xml"}
		head["Content-Length"] = length(len(body))
		r.Write(body) // the client is gone; there is nobody to tell
		return router.Break
	}, nil
}

func listing(path string, entries []os.DirEntry) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "<?xml version=\"1.0\"?>\n<index path=\"%s\">\n", escapeXML(path))
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			continue // it went away meanwhile
		}
		tag := ""
		switch {
		case info.IsDir():
			tag = "directory"
		case info.Mode().IsRegular():
			tag = "file"
		default:
			continue
		}
		fmt.Fprintf(&b, "  <%s size=\"%s\" mtime=\"%s\">%s</%s>\n", tag, strconv.FormatInt(info.Size(), 10),
			info.ModTime().UTC().Format("2006-01-02T15:04:05"), escapeXML(e.Name()), tag)
	}
	b.WriteString("</index>\n")
	return b.Bytes()
}

func escapeXML(text string) string {
	var b bytes.Buffer
	xml.EscapeText(&b, []byte(text)) // a Buffer takes everything
	return b.String()
}
