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

// Peer takes datagrams, one for each line: a log server, or this machine's syslog.
type Peer struct {
	Network, Addr string // "udp" and host:port, or "unixgram" and a path

	Syslog   bool // lines have a head as RFC 3164 has it
	Ident    string
	Facility int // 0 to 23
}

var errLate = errors.New("it takes long to find out who is there")

// Dial begins a log that somebody takes. It does not wait for long, and an error is no reason to give up: the log tries again
// as lines come.
func Dial(to Peer, cfg Config) (*Log, error) {
	l := newLog(to, cfg.Lost)
	return l, l.begin()
}

func (l *Log) begin() error {
	l.mu.Lock()
	l.away = errLate
	over := l.openLater()
	l.mu.Unlock()
	select {
	case <-over:
	case <-time.After(patience):
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.out != nil {
		return nil
	}
	return l.away
}

// follow looks a log server up anew once a minute: with UDP nobody tells that it has moved, and lines vanish. It waits a moment, so
// that the next line goes there already. While the name is not found they go where they went before.
func (l *Log) follow() {
	l.mu.Lock()
	p, _ := l.to.(Peer)
	old := p.Network == "udp" && time.Since(l.tried) >= time.Minute
	l.mu.Unlock()
	if old {
		l.begin() //nolint:errcheck // whoever writes next sees it
	}
}

func (p Peer) name() string { return p.Addr }

func (p Peer) open() (output, int64, error) {
	conn, err := net.DialTimeout(p.Network, p.Addr, 5*time.Second)
	if err != nil {
		return nil, 0, err
	}
	host, _ := os.Hostname() // "" is left out
	return &datagrams{Conn: conn, peer: p, host: host}, 0, nil
}

type datagrams struct {
	net.Conn
	peer Peer
	host string
}

// mostDatagram is how long a line may be with its head: what UDP carries.
const mostDatagram = 65507

func (d *datagrams) Write(line []byte) (int, error) {
	text := append(d.peer.head(line, d.host, time.Now()), bytes.TrimRight(line, "\n")...)
	_, err := d.Conn.Write(text[:min(len(text), mostDatagram)])
	if err == nil {
		return len(line), nil
	}
	if d.peer.Network == "unixgram" && !errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("%w: %w", errGone, err) // whoever takes its place has a new socket; with UDP it is the same one
	}
	return 0, err
}

// head is what syslog wants before a line: how bad it is, when and where it was, and who says so.
func (p Peer) head(line []byte, host string, now time.Time) []byte {
	if !p.Syslog {
		return nil
	}
	head := fmt.Appendf(nil, "<%d>%s ", p.Facility<<3|severity(line), now.Format(time.Stamp))
	if p.Network == "udp" && host != "" {
		head = append(head, host+" "...)
	}
	return fmt.Appendf(head, "%s[%d]: ", cmp.Or(p.Ident, "cohort"), os.Getpid())
}

// severity is syslog's number for the level that package log/slog writes near the beginning of a line.
func severity(line []byte) int {
	start := line[:min(len(line), 80)]
	for level, number := range map[string]int{"ERROR": 3, "WARN": 4, "DEBUG": 7} {
		if bytes.Contains(start, []byte("level="+level+" ")) || bytes.Contains(start, []byte(`"level":"`+level+`"`)) {
			return number
		}
	}
	return 6
}

// facilities are syslog's, in the order of their numbers.
var facilities = []string{
	"kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
	"", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
}
