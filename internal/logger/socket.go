package logger

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

// SocketTarget takes datagrams, one for each line: a log server, or this machine's syslog.
type SocketTarget struct {
	Network, Addr string // "udp" and host:port, or "unixgram" and a path

	Syslog   bool // lines have a head as RFC 3164 has it
	Ident    string
	Facility int // 0 to 23
}

var errDialPending = errors.New("it takes long to find out who is there")

// Dial begins a log that somebody takes. It does not wait for long, and an error is no reason to give up: the log tries again
// as lines come.
func Dial(to SocketTarget, cfg Config) (*Log, error) {
	l := newLog(to, cfg.Lost)
	return l, l.connect()
}

func (l *Log) connect() error {
	l.mu.Lock()
	l.openErr = errDialPending
	done := l.openAsync()
	l.mu.Unlock()
	select {
	case <-done:
	case <-time.After(writeTimeout):
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.out != nil {
		return nil
	}
	return l.openErr
}

// refreshAddr looks a log server up anew once a minute: with UDP nobody tells that it has moved, and lines vanish. It waits a moment, so
// that the next line goes there already. While the name is not found they go where they went before.
func (l *Log) refreshAddr() {
	l.mu.Lock()
	p, _ := l.dest.(SocketTarget)
	stale := p.Network == "udp" && time.Since(l.lastOpen) >= time.Minute
	l.mu.Unlock()
	if stale {
		l.connect() //nolint:errcheck // whoever writes next sees it
	}
}

func (p SocketTarget) name() string { return p.Addr }

func (p SocketTarget) open() (lineWriter, int64, error) {
	conn, err := net.DialTimeout(p.Network, p.Addr, 5*time.Second)
	if err != nil {
		return nil, 0, err
	}
	host, _ := os.Hostname() // "" is left out
	return &datagramWriter{Conn: conn, target: p, host: host}, 0, nil
}

type datagramWriter struct {
	net.Conn
	target SocketTarget
	host   string
}

// maxDatagramSize is how long a line may be with its head: what UDP carries.
const maxDatagramSize = 65507

func (d *datagramWriter) Write(line []byte) (int, error) {
	text := append(d.target.syslogHeader(line, d.host, time.Now()), bytes.TrimRight(line, "\n")...)
	_, err := d.Conn.Write(text[:min(len(text), maxDatagramSize)])
	if err == nil {
		return len(line), nil
	}
	if d.target.Network == "unixgram" && !errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("%w: %w", errDisconnected, err) // whoever takes its place has a new socket; with UDP it is the same one
	}
	return 0, err
}

// syslogHeader is what syslog wants before a line: how bad it is, when and where it was, and who says so.
func (p SocketTarget) syslogHeader(line []byte, host string, now time.Time) []byte {
	if !p.Syslog {
		return nil
	}
	header := fmt.Appendf(nil, "<%d>%s ", p.Facility<<3|syslogSeverity(line), now.Format(time.Stamp))
	if p.Network == "udp" && host != "" {
		header = append(header, host+" "...)
	}
	return fmt.Appendf(header, "%s[%d]: ", cmp.Or(p.Ident, "cohort"), os.Getpid())
}

// syslogSeverity is syslog's number for the level that package log/slog writes near the beginning of a line.
func syslogSeverity(line []byte) int {
	start := line[:min(len(line), 80)]
	for level, number := range map[string]int{"ERROR": 3, "WARN": 4, "DEBUG": 7} {
		if bytes.Contains(start, []byte("level="+level+" ")) || bytes.Contains(start, []byte(`"level":"`+level+`"`)) {
			return number
		}
	}
	return 6
}

// syslogFacilities are syslog's, in the order of their numbers.
var syslogFacilities = []string{
	"kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
	"", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
}
