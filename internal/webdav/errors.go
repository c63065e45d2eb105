package webdav

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// statusError is an error that determines the status and body of the HTTP response.
type statusError struct {
	status    int
	text      string   // plain-text body; defaults to the status text
	condition string   // optional precondition code (RFC 4918, section 16)
	space     string   // namespace of condition; defaults to DAV:
	hrefs     []string // resources to which the condition refers
	reason    string   // why an address book or calendar rejected an entry, for the body and the log
	err       error    // cause, for the log
}

func (f *statusError) Error() string {
	if f.err != nil {
		return f.err.Error()
	}
	return http.StatusText(f.status)
}

func errStatus(status int) error { return &statusError{status: status} }

func errStatusText(status int, text string) error { return &statusError{status: status, text: text} }

func errPrecondition(status int, condition string, hrefs ...string) error {
	return &statusError{status: status, condition: condition, hrefs: hrefs}
}

// toStatusError maps any error to an HTTP response. All such mapping happens here.
func toStatusError(err error) *statusError {
	var f *statusError
	var path *fs.PathError
	var tooLarge *http.MaxBytesError
	var errno syscall.Errno
	status := http.StatusInternalServerError
	switch {
	case errors.As(err, &f):
		return f
	case errors.As(err, &tooLarge), errors.Is(err, davxml.ErrTooLarge):
		status = http.StatusRequestEntityTooLarge
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		status = http.StatusNotFound
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS), errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.EBUSY):
		status = http.StatusForbidden
	case errors.Is(err, syscall.ENOSPC):
		return &statusError{status: http.StatusInsufficientStorage, condition: "sufficient-disk-space", err: err} // RFC 4331, 6
	case errors.Is(err, syscall.EDQUOT):
		return &statusError{status: http.StatusInsufficientStorage, condition: "quota-not-exceeded", err: err}
	case errors.Is(err, errPropsTooLarge), errors.Is(err, errXattrFull):
		status = http.StatusInsufficientStorage
	case errors.Is(err, syscall.ENAMETOOLONG):
		status = http.StatusRequestURITooLong
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, lock.ErrTooManyLocks),
		errors.Is(err, lock.ErrNoQuorum):
		status = http.StatusServiceUnavailable
	case errors.As(err, &path) && !errors.As(err, &errno):
		status = http.StatusForbidden // from os.Root: the path escapes the share
	}
	return &statusError{status: status, err: err}
}

// retryAfter is the value of the Retry-After header in 503 responses.
const retryAfter = 2 * time.Second

// writeError writes the response for err. If the response has already started, it aborts the connection so that the
// client does not accept a partial body as complete.
func (c *davRequest) writeError(err error) {
	if errors.Is(err, errResponseStarted) {
		c.log("WebDAV response aborted", http.StatusInternalServerError, err)
		panic(http.ErrAbortHandler)
	}
	f := toStatusError(err)
	if f.reason != "" {
		c.logRejection(f)
	} else {
		c.log("request failed", f.status, f)
	}
	header := c.w.Header()
	if f.status == http.StatusServiceUnavailable {
		header.Set("Retry-After", strconv.Itoa(int(retryAfter.Seconds())))
	}
	if f.status == http.StatusNotFound && (c.r.Method == http.MethodGet || c.r.Method == http.MethodHead) {
		header.Set("Connection", "close") // consistent with the gateway's other 404 responses
	}
	if f.condition != "" {
		c.send(f.status, contentTypeXML, conditionBody(f))
		return
	}
	text := f.text
	if text == "" {
		text = http.StatusText(f.status)
	}
	c.send(f.status, "text/plain", []byte(text))
}

// log records a failed request. Server errors are logged as warnings at most once per second, so that clients cannot
// fill the disk. Everything else is logged at debug level.
func (c *davRequest) log(message string, status int, err error) {
	level := slog.LevelDebug
	if status >= http.StatusInternalServerError && c.r.Context().Err() == nil && c.s.warnings.Allow(time.Second) {
		level = slog.LevelWarn
	}
	c.s.deps.Log.Log(c.r.Context(), level, message, "method", c.r.Method, "path", c.r.URL.Path, "status", status, "err", err)
}

// logRejection records a rejected entry as a warning, because many clients do not show the response to their user.
func (c *davRequest) logRejection(f *statusError) {
	level := slog.LevelDebug
	if c.s.rejections.allow(time.Now()) {
		level = slog.LevelWarn
	}
	c.s.deps.Log.Log(c.r.Context(), level, "calendar or address book entry rejected",
		"method", c.r.Method, "path", c.r.URL.Path, "user", c.user, "status", f.status, "condition", f.condition, "reason", f.reason)
}

// logLimiter limits a log message that clients can trigger to ten per second.
type logLimiter struct {
	mu     sync.Mutex
	second int64 // current window, in Unix seconds
	count  int
}

func (l *logLimiter) allow(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Unix() != l.second {
		l.second = now.Unix()
		l.count = 0
	}
	l.count++
	return l.count <= 10
}

// errResponseStarted marks an error that occurred after the response headers were sent.
var errResponseStarted = errors.New("response already started")

const contentTypeXML = `application/xml; charset="utf-8"`

func conditionBody(f *statusError) []byte {
	b := append([]byte(davxml.Header), `<D:error xmlns:D="DAV:">`...)
	var inner []byte
	for _, href := range f.hrefs {
		inner = append(davxml.AppendText(append(inner, "<D:href>"...), href), "</D:href>"...)
	}
	b = davxml.AppendElement(b, davxml.Name{Space: cmp.Or(f.space, davxml.Namespace), Local: f.condition}, string(inner))
	if f.reason != "" {
		b = append(davxml.AppendText(append(b, "<D:responsedescription>"...), f.reason), "</D:responsedescription>"...)
	}
	return append(b, "</D:error>"...)
}

// send writes a response with a complete body.
func (c *davRequest) send(status int, kind string, body []byte) {
	header := c.w.Header()
	header.Set("Content-Type", kind)
	header.Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	if c.r.Method != http.MethodHead {
		c.w.Write(body) // an error means that the client disconnected
	}
}

// writeStatus writes a response without a body.
func (c *davRequest) writeStatus(status int) {
	if status != http.StatusNoContent {
		c.w.Header().Set("Content-Length", "0")
	}
	c.w.WriteHeader(status)
}
