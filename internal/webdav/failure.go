package webdav

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// failure is why a request was not carried out: its status, and what the answer says of it.
type failure struct {
	status    int
	text      string   // for people; empty: the name of the status
	condition string   // the precondition code of RFC 4918, 16, if there is one
	space     string   // its namespace; empty: DAV:
	hrefs     []string // that it is about
	err       error    // for the log
}

func (f *failure) Error() string {
	if f.err != nil {
		return f.err.Error()
	}
	return http.StatusText(f.status)
}

func fail(status int) error { return &failure{status: status} }

func failText(status int, text string) error { return &failure{status: status, text: text} }

func failCondition(status int, condition string, hrefs ...string) error {
	return &failure{status: status, condition: condition, hrefs: hrefs}
}

// failureOf is the one place that turns errors into statuses.
func failureOf(err error) *failure {
	var f *failure
	var path *fs.PathError
	var long *http.MaxBytesError
	var errno syscall.Errno
	status := http.StatusInternalServerError
	switch {
	case errors.As(err, &f):
		return f
	case errors.As(err, &long), errors.Is(err, davxml.ErrTooLarge):
		status = http.StatusRequestEntityTooLarge
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		status = http.StatusNotFound
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS), errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.EBUSY):
		status = http.StatusForbidden
	case errors.Is(err, syscall.ENOSPC):
		return &failure{status: http.StatusInsufficientStorage, condition: "sufficient-disk-space", err: err} // RFC 4331, 6
	case errors.Is(err, syscall.EDQUOT):
		return &failure{status: http.StatusInsufficientStorage, condition: "quota-not-exceeded", err: err}
	case errors.Is(err, errTooLarge), errors.Is(err, errNoRoom):
		status = http.StatusInsufficientStorage
	case errors.Is(err, syscall.ENAMETOOLONG):
		status = http.StatusRequestURITooLong
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, lock.ErrTooManyLocks), errors.Is(err, lock.ErrNoQuorum):
		status = http.StatusServiceUnavailable
	case errors.As(err, &path) && !errors.As(err, &errno):
		status = http.StatusForbidden // an os.Root: the name leads out of the directory
	}
	return &failure{status: status, err: err}
}

// retryAfter is what a client is told that should try again.
const retryAfter = 2 * time.Second

// failed answers with an error. When the answer has begun it is broken off, so that nobody takes half of it for
// the whole.
func (c *call) failed(err error) {
	if errors.Is(err, errBegun) {
		c.log("answer broken off", http.StatusInternalServerError, err)
		panic(http.ErrAbortHandler)
	}
	f := failureOf(err)
	c.log("request failed", f.status, f)
	head := c.w.Header()
	if f.status == http.StatusServiceUnavailable {
		head.Set("Retry-After", strconv.Itoa(int(retryAfter.Seconds())))
	}
	if f.status == http.StatusNotFound && (c.r.Method == http.MethodGet || c.r.Method == http.MethodHead) {
		head.Set("Connection", "close") // as every page that the gateway does not find
	}
	if f.condition != "" {
		c.send(f.status, kindXML, conditionBody(f))
		return
	}
	text := f.text
	if text == "" {
		text = http.StatusText(f.status)
	}
	c.send(f.status, "text/plain", []byte(text))
}

// log tells an operator what clients are not to blame for, once a second at most: they must not fill the disk.
func (c *call) log(message string, status int, err error) {
	level, now := slog.LevelDebug, time.Now().Unix()
	if last := c.s.warned.Load(); status >= http.StatusInternalServerError && c.r.Context().Err() == nil && last != now && c.s.warned.CompareAndSwap(last, now) {
		level = slog.LevelWarn
	}
	c.s.deps.Log.Log(c.r.Context(), level, message, "method", c.r.Method, "path", c.r.URL.Path, "status", status, "err", err)
}

// errBegun marks an error behind the head of an answer.
var errBegun = errors.New("the answer has begun")

const kindXML = `application/xml; charset="utf-8"`

func conditionBody(f *failure) []byte {
	b := append([]byte(davxml.Header), `<D:error xmlns:D="DAV:">`...)
	var inner []byte
	for _, href := range f.hrefs {
		inner = append(davxml.AppendText(append(inner, "<D:href>"...), href), "</D:href>"...)
	}
	b = davxml.AppendElement(b, davxml.Name{Space: cmp.Or(f.space, davxml.Namespace), Local: f.condition}, string(inner))
	return append(b, "</D:error>"...)
}

// send answers with a whole body.
func (c *call) send(status int, kind string, body []byte) {
	head := c.w.Header()
	head.Set("Content-Type", kind)
	head.Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	if c.r.Method != http.MethodHead {
		c.w.Write(body) // the client is gone; there is nobody to tell
	}
}

// done answers without a body.
func (c *call) done(status int) {
	if status != http.StatusNoContent {
		c.w.Header().Set("Content-Length", "0")
	}
	c.w.WriteHeader(status)
}
