package logger

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/cohortd/cohort/internal/sys/safepath"
)

// SocketTarget is a log destination that receives one datagram per line: a remote log server or the local syslog.
type SocketTarget struct {
	Network, Addr string // "udp" and host:port, or "unixgram" and a path

	Syslog   bool // prefix each line with an RFC 3164 header
	Ident    string
	Facility int // 0 to 23
}

var errDialPending = errors.New("timed out resolving or connecting to the log server")

// Dial returns a Log that writes to a socket. It waits only briefly for the connection. The Log is usable even if Dial
// returns an error: it keeps trying to connect as lines are written.
func Dial(to SocketTarget, cfg Config) (*Log, error) {
	l := newLog(to, cfg.Dropped)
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

// refreshAddr resolves the address of a UDP log server again once a minute, because UDP gives no error when the server
// moves. It waits briefly, so that the next line already uses the new address. If the lookup fails, the old address
// stays in use.
func (l *Log) refreshAddr() {
	l.mu.Lock()
	target, _ := l.dest.(SocketTarget)
	stale := target.Network == "udp" && time.Since(l.lastOpen) >= time.Minute
	l.mu.Unlock()
	if stale {
		l.connect() // the next write reports any error
	}
}

func (t SocketTarget) name() string { return t.Addr }

func (t SocketTarget) open() (lineWriter, int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := safepath.Dial(ctx, t.Network, t.Addr)
	if err != nil {
		return nil, 0, err
	}
	host, _ := os.Hostname() // an empty host name is omitted from the header
	return &datagramWriter{Conn: conn, target: t, host: host}, 0, nil
}

type datagramWriter struct {
	net.Conn
	target SocketTarget
	host   string
}

// maxDatagramSize is the maximum UDP payload in bytes. Longer lines, including their header, are truncated.
const maxDatagramSize = 65507

func (d *datagramWriter) Write(line []byte) (int, error) { return d.writeWithInfo(line, recordInfo{}) }

func (d *datagramWriter) writeWithInfo(line []byte, info recordInfo) (int, error) {
	text := append(d.target.syslogHeader(cmp.Or(info.severity, Info), d.host, time.Now()), bytes.TrimRight(line, "\n")...)
	_, err := d.Conn.Write(text[:min(len(text), maxDatagramSize)])
	if err == nil {
		return len(line), nil
	}
	if d.target.Network == "unixgram" && !errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("%w: %w", errDisconnected, err) // a restarted server has a new Unix socket; a UDP socket stays valid
	}
	return 0, err
}

// syslogHeader returns the RFC 3164 header of a line: priority, timestamp, host name and tag. It returns nil unless
// Syslog is set.
func (t SocketTarget) syslogHeader(severity Severity, host string, now time.Time) []byte {
	if !t.Syslog {
		return nil
	}
	header := fmt.Appendf(nil, "<%d>%s ", t.Facility<<3|int(severity), now.Format(time.Stamp))
	if t.Network == "udp" && host != "" {
		header = append(header, host+" "...)
	}
	return fmt.Appendf(header, "%s[%d]: ", cmp.Or(t.Ident, "cohort"), os.Getpid())
}

// Severity is a syslog severity, which the journal calls a priority.
type Severity int

// The severities of the log/slog levels.
const (
	Error   Severity = 3
	Warning Severity = 4
	Info    Severity = 6
	Debug   Severity = 7
)

// syslogFacilities lists the syslog facility names, indexed by facility code.
var syslogFacilities = []string{
	"kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
	"", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
}
