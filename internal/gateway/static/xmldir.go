package static

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/sys/fsgate"
	"github.com/cohortd/cohort/router"
)

// xmlDirAction builds the routing action xmldir:DIRECTORY, which lists a directory in the XML format of uWSGI's
// router_xmldir plugin. Times are in UTC. An unreadable directory results in 404.
func (srv *Server) xmlDirAction(args string, s *router.RuleScope) (router.Action, error) {
	if args == "" {
		return nil, fmt.Errorf("missing argument: expected a directory")
	}

	fileName := s.ParsePathTemplate(args)
	gate := s.FileGate(args)
	followsPath := endsWithPath.MatchString(args)
	return func(r *router.Request) router.Verdict {
		name, err := srv.expandName(r, gate, fileName)
		if err != nil {
			return notFound(r, err)
		}

		path, _ := r.Var("PATH_INFO")
		if err := r.EnterFileGate(gate, name.Path); err != nil {
			return r.Fail(err)
		}
		body, err := srv.listDir(r, gate, srv.locate(name), path)
		gate.Leave()
		if err != nil {
			return notFound(r, err)
		}

		// A rule for ^/private/ has not matched /private.
		if followsPath && !strings.HasSuffix(path, "/") && !r.Admits(path, path+"/") {
			return router.Break
		}

		r.StartResponse(http.StatusOK, "")
		header := r.Header()
		header["Content-Type"] = []string{"application/xml"}
		header["Content-Length"] = lengthHeader(len(body))
		r.Write(body) // a write error only means that the client disconnected
		return router.Break
	}, nil
}

// listDir returns the listing of the directory at location for the URL path. The caller holds a place in gate.
func (srv *Server) listDir(r *router.Request, gate *fsgate.Gate, location fileLocation, path string) ([]byte, error) {
	dir, err := location.open(srv.cfg.safe, srv.cache.now())
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	pinned := pathutil.Pinned(dir) // the name can be replaced after the check
	if srv.cfg.Protected.ContainsPath(pinned) {
		return nil, fmt.Errorf("%s: %w", location.path(), pathutil.ErrProtected)
	}

	entries, err := os.ReadDir(pinned)
	if err != nil {
		return nil, err
	}

	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool {
		gate.Progress()
		return r.IsHiddenPath(e.Name()) || srv.cfg.Protected.ContainsPath(pinned+"/"+e.Name())
	})
	return xmlListing(gate, path, entries), nil
}

func xmlListing(gate *fsgate.Gate, path string, entries []os.DirEntry) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "<?xml version=\"1.0\"?>\n<index path=\"%s\">\n", escapeXML(path))
	for _, e := range entries {
		info, err := e.Info()
		gate.Progress()
		if err != nil {
			continue // removed since ReadDir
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
	xml.EscapeText(&b, []byte(text)) // writing to a bytes.Buffer cannot fail
	return b.String()
}
