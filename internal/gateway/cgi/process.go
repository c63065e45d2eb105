package cgi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// inheritedEnv lists the environment variables of this process that are passed on to scripts.
var kept = []string{"PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ"}

const defaultPath = "/usr/local/bin:/usr/bin:/bin"

// execute runs a script in its own process group and relays its response. The group is killed if the client disconnects
// or the script produces no output within the timeout. execute returns after the script has exited.
func (s *Handler) execute(r *router.Request, c *script) {
	l, err := s.spool.Load(r)
	if err != nil {
		r.Abort(err)
		return
	}
	defer l.Close()
	p, err := s.start(r, c, l)
	if err != nil {
		r.Abort(&router.Error{Status: http.StatusBadGateway, Err: fmt.Errorf("cgi: start %s: %w", c.file, err)})
		return
	}
	unwatch := context.AfterFunc(r.Context(), p.kill)
	relayed := p.relay(r, s.Timeout)
	if relayed != nil || r.Dropped() {
		p.kill()
	}
	p.wait(r, l)
	unwatch()
	if relayed != nil {
		r.Abort(relay.UpstreamError(r.Context(), c.file, relayed))
	}
}

// scriptProcess is a running CGI script.
type process struct {
	cmd *exec.Cmd
	out *os.File
	in  *os.File      // nil if the request has no body
	fed chan struct{} // closed when the request body has been written to stdin

	mu     sync.Mutex
	reaped bool // after Wait, the process group ID may have been reused
}

func (s *Handler) start(r *router.Request, c *script, l *spool.Payload) (*process, error) {
	p := &process{fed: make(chan struct{})}
	p.cmd = exec.Command(c.file)
	if c.with != "" {
		p.cmd = exec.Command(c.with, c.file)
	}
	p.cmd.Dir = filepath.Dir(c.file)
	p.cmd.Env = s.environment(r, c)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p.cmd.Stderr = &complaints{s.log, c.file}
	p.cmd.WaitDelay = time.Second // a child of the script may keep stderr open
	out, outEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	p.cmd.Stdout, p.out = outEnd, out
	var inEnd *os.File
	if l.Length > 0 {
		if inEnd, p.in, err = os.Pipe(); err != nil {
			out.Close()
			outEnd.Close()
			return nil, err
		}
		p.cmd.Stdin = inEnd
	}
	err = p.cmd.Start()
	outEnd.Close()
	if inEnd != nil {
		inEnd.Close()
	}
	if err != nil {
		out.Close()
		if p.in != nil {
			p.in.Close()
		}
		return nil, err
	}
	p.feed(l)
	return p, nil
}

// writeStdin starts copying the request body to the script's stdin. Unlike uWSGI, it closes stdin afterwards, so that
// the script sees EOF.
func (p *process) feed(l *spool.Payload) {
	if p.in == nil {
		close(p.fed)
		return
	}
	go func() {
		defer close(p.fed)
		defer p.in.Close()
		n, err := io.Copy(p.in, io.LimitReader(l, l.Length))
		if err == nil && n < l.Length {
			err = io.ErrUnexpectedEOF
		}
		if err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, os.ErrClosed) {
			p.kill() // the upload failed; the script must not process a truncated body
		}
	}()
}

func (p *process) relay(r *router.Request, timeout time.Duration) error {
	in := bufio.NewReader(&patient{f: p.out, timeout: timeout, left: relay.MaxHeaderBytes})
	status, phrase, head, err := relay.ReadCGIHeader(in)
	if err != nil {
		return err
	}
	return relay.CGIResponse(r, status, phrase, head, &patient{f: p.out, in: in, timeout: timeout, left: -1})
}

// timeoutReader reads from a pipe with a timeout on each read and an optional size limit.
type patient struct {
	f       *os.File
	in      io.Reader // reader to use instead of f, if not nil
	timeout time.Duration
	left    int // bytes that may still be read; negative means no limit
}

func (p *patient) Read(b []byte) (int, error) {
	if p.left == 0 {
		return 0, relay.ErrHeaderTooLarge
	}
	p.f.SetReadDeadline(time.Now().Add(p.timeout)) // cannot fail: pipes support deadlines
	if p.in != nil {
		return p.in.Read(b)
	}
	if p.left > 0 && len(b) > p.left {
		b = b[:p.left]
	}
	n, err := p.f.Read(b)
	if p.left > 0 {
		p.left -= n
	}
	return n, relay.AnnotateTimeout(err, "cgi-timeout", p.timeout)
}

// kill sends SIGKILL to the script's process group, unless the script has already been reaped.
func (p *process) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.reaped {
		syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // the script may have exited already
	}
}

// wait blocks until the script has exited and the goroutine that writes its stdin has finished.
func (p *process) wait(r *router.Request, l *spool.Payload) {
	p.out.Close()
	if p.in != nil {
		p.in.Close() // unblocks the writer if the script does not read its input
		select {
		case <-p.fed:
		default:
			l.Cancel()
		}
	}
	<-p.fed
	err := p.cmd.Wait()
	p.mu.Lock()
	p.reaped = true
	p.mu.Unlock()
	var exit *exec.ExitError
	if errors.As(err, &exit) && r.Context().Err() == nil {
		r.Note(fmt.Errorf("cgi: %s: %w", p.cmd.Path, err))
	}
}

// environment returns the environment variables for a script.
func (s *Handler) environment(r *router.Request, c *script) []string {
	vars := map[string]string{"PATH": defaultPath}
	for _, name := range kept {
		if value, ok := os.LookupEnv(name); ok {
			vars[name] = value
		}
	}
	for _, v := range s.Env {
		name, value, _ := strings.Cut(v, "=")
		vars[name] = value
	}
	for name, value := range r.Vars() {
		vars[name] = value
	}
	delete(vars, "PATH_INFO")
	delete(vars, "PATH_TRANSLATED")
	vars["GATEWAY_INTERFACE"] = "CGI/1.1"
	vars["DOCUMENT_ROOT"] = c.root
	vars["SCRIPT_FILENAME"] = c.file
	vars["SCRIPT_NAME"] = c.name
	vars["REDIRECT_STATUS"] = "200" // php-cgi refuses to run without it
	vars["SERVER_SOFTWARE"] = "cohort"
	if c.info != "" {
		vars["PATH_INFO"] = c.info
		vars["PATH_TRANSLATED"] = c.root + c.info
	}
	for _, name := range s.Unset {
		delete(vars, name)
	}
	env := make([]string, 0, len(vars))
	for name, value := range vars {
		if !hasZero(name) && !hasZero(value) {
			env = append(env, name+"="+value)
		}
	}
	return env
}

func hasZero(text string) bool { return strings.IndexByte(text, 0) >= 0 }

// stderrLogger logs what a script writes to stderr.
type complaints struct {
	log    *slog.Logger
	script string
}

func (c *complaints) Write(p []byte) (int, error) {
	c.log.Warn("CGI script wrote to stderr", "script", c.script, "text", fmt.Sprintf("%.1000s", p))
	return len(p), nil
}
