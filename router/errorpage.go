package router

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"syscall"

	"github.com/cohortd/cohort/internal/sys/safepath"
)

// ErrorPage is a custom HTML page for error responses that cohort itself generates. It does not replace responses from
// rules, scripts or upstreams.
type ErrorPage struct {
	Status int // 403, 404, or 500 for all 5xx statuses
	File   string
	Where  string // file:line, for messages
}

var textHTML = []string{"text/html"}

// noticeIfMissing adds a notice if the page's file is not accessible.
func (p ErrorPage) noticeIfMissing(rt *Router) {
	if _, err := os.Stat(p.File); err != nil {
		rt.notices = append(rt.notices, fmt.Sprintf("%s: error-page-%d: %v", p.Where, p.Status, err))
	}
}

// writeErrorPage writes the body of an error response: the first readable ErrorPage for the status, or else the reason
// phrase.
func (r *Request) writeErrorPage(status int) {
	for _, p := range r.router.errorPages {
		if p.Status != min(status, http.StatusInternalServerError) {
			continue
		}

		file, err := safepath.OpenFile(r.ResolvePath(p.File), os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO would block
		if errors.Is(err, safepath.ErrUntrustedLink) {
			r.LogError(fmt.Errorf("error page: %w", err))
		}
		if err == nil {
			defer file.Close()
			if r.writePageFile(file) {
				return
			}
		}
	}
	r.writePlainText(ReasonPhrase(status))
}

func (r *Request) writePageFile(file *os.File) bool {
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	if isProtected := r.router.isProtected; isProtected != nil && isProtected(file, info) {
		r.LogError(fmt.Errorf("security: error page %s is in the data directory or holds a secret", file.Name()))
		return false
	}

	header := r.Header()
	header["Content-Type"] = textHTML
	header["Content-Length"] = []string{strconv.FormatInt(info.Size(), 10)}
	if set := r.router.setFileHeaders; set != nil {
		set(header, file.Name())
	}
	r.ReadFrom(file) // a write error means that the client disconnected
	return true
}
