package logger

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Plan describes how log lines are filtered, routed and encoded, following uWSGI's logging options. Lines that match no
// route go to the unnamed loggers or, if there are none, to the fallback writer.
type Plan struct {
	Drop     []Pattern // matching lines are discarded
	Only     []Pattern // if not empty, only matching lines are kept
	Loggers  []Logger
	Routes   []Route
	Encoders []Encoder // applied in order
}

// Pattern reports whether a log line matches.
type Pattern func(line string) bool

// Route sends matching lines to a named logger instead of the unnamed loggers. A line may match several routes.
type Route struct {
	Name  string // logger name
	Match Pattern
}

// Logger is the parsed specification of one log destination. A named logger receives only the lines that are routed to
// it.
type Logger struct {
	Name    string
	file    string // at most one of file and socket is set; neither means the fallback writer
	socket  *SocketTarget
	maxSize int64  // overrides Config.MaxSize
	backup  string // overrides Config.Backup
}

// IsEmpty reports whether the plan has no filters, loggers, routes or encoders.
func (p Plan) IsEmpty() bool {
	return len(p.Drop)+len(p.Only)+len(p.Loggers)+len(p.Routes)+len(p.Encoders) == 0
}

// HasLogger reports whether the plan has a logger with the given name.
func (p Plan) HasLogger(name string) bool {
	return slices.ContainsFunc(p.Loggers, func(l Logger) bool { return l.Name == name })
}

// ParseLogger parses the value of uWSGI's logger option, [NAME ]KIND[:ARGS].
func ParseLogger(text string) (Logger, error) {
	var l Logger
	if name, fallback, ok := strings.Cut(text, " "); ok && !strings.Contains(name, ":") {
		l.Name = name
		text = strings.TrimSpace(fallback)
	}

	kind, args, _ := strings.Cut(text, ":")
	var err error
	switch kind {
	case "file":
		err = l.setFile(args)
	case "stdio":
	case "syslog":
		ident, facility, _ := strings.Cut(args, ",")
		l.socket = &SocketTarget{Network: "unixgram", Addr: "/dev/log", Syslog: true, Ident: ident}
		l.socket.Facility, err = parseFacility(facility)
	case "rsyslog":
		addr, ident, _ := strings.Cut(args, ",")
		if !strings.Contains(addr, ":") {
			addr += ":514"
		}
		l.socket = &SocketTarget{Network: "udp", Addr: addr, Syslog: true, Ident: ident, Facility: 3}
		err = checkAddr(addr)
	case "socket", "udp":
		l.socket = &SocketTarget{Network: "udp", Addr: args}
		if strings.Contains(args, "/") {
			l.socket.Network = "unixgram"
		} else {
			err = checkAddr(args)
		}
	default:
		err = fmt.Errorf("unknown logger type %q; use file:FILE, syslog[:IDENT[,FACILITY]], rsyslog:HOST[:PORT][,IDENT], "+
			"socket:HOST:PORT or stdio", kind)
	}
	return l, err
}

// setFile parses FILE, or uWSGI's form logfile=FILE,maxsize=BYTES,backupname=FILE.
func (l *Logger) setFile(args string) error {
	l.file = args
	if strings.HasPrefix(args, "logfile=") {
		for pair := range strings.SplitSeq(args, ",") {
			key, value, _ := strings.Cut(pair, "=")
			switch key {
			case "logfile":
				l.file = value
			case "backupname":
				l.backup = value
			case "maxsize":
				n, err := strconv.ParseInt(value, 10, 64)
				if err != nil || n <= 0 {
					return fmt.Errorf("maxsize=%s is not a positive number of bytes", value)
				}
				l.maxSize = n
			default:
				return fmt.Errorf("unknown key %q; valid keys are logfile, maxsize and backupname", key)
			}
		}
	}

	if l.file == "" {
		return errors.New("missing file name: use file:FILE")
	}
	return nil
}

func parseFacility(name string) (int, error) {
	if name == "" {
		name = "daemon"
	}
	if i := slices.Index(syslogFacilities, name); i >= 0 {
		return i, nil
	}
	return 0, fmt.Errorf("unknown syslog facility %q; use a name such as daemon, user or local0 to local7", name)
}

func checkAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if n, numberErr := strconv.Atoi(port); err != nil || host == "" || numberErr != nil || n < 1 || n > 65535 {
		return fmt.Errorf("%q is not HOST:PORT", addr)
	}
	return nil
}

// Dispatcher is an io.Writer that filters, routes and encodes log lines according to a Plan. It is safe for concurrent
// use if the fallback writer is.
type Dispatcher struct {
	plan     Plan
	sinks    []sink
	fallback sink // receives the lines that no logger receives

	Logs       []*Log  // the logs that Open opened, excluding shared ones; the caller closes them
	DialErrors []error // errors from sockets that are not connected yet
}

// sink is an opened logger together with the encoders that apply to it.
type sink struct {
	name     string
	w        io.Writer
	encoders []Encoder
}

// Open opens the plan's loggers and returns a Dispatcher for them. fallback receives the lines that no logger receives.
// If one of others already writes to a logger's file, that Log is shared, and its owner remains responsible for closing
// it. Open fails if a file cannot be opened; socket errors are only recorded in the result.
func (p Plan) Open(cfg Config, fallback io.Writer, others []*Log) (*Dispatcher, error) {
	d := &Dispatcher{plan: p, fallback: p.newSink("", fallback)}
	for _, spec := range p.Loggers {
		if log := spec.findOpenLog(slices.Concat(others, d.Logs)); log != nil {
			d.sinks = append(d.sinks, p.newSink(spec.Name, log))
			continue
		}
		w, err := d.open(spec, cfg, fallback)
		if err != nil {
			for _, opened := range d.Logs {
				opened.Close()
			}
			return nil, err
		}
		d.sinks = append(d.sinks, p.newSink(spec.Name, w))
	}
	return d, nil
}

// findOpenLog returns the Log in logs that already writes to the logger's file, or nil. Two Logs on one file would
// rotate it independently. The logger's size and backup settings are applied to the returned Log.
func (l Logger) findOpenLog(logs []*Log) *Log {
	path, err := filepath.Abs(l.file)
	if l.file == "" || err != nil {
		return nil
	}

	for _, log := range logs {
		if f, ok := log.dest.(*logFile); ok && f.path == path {
			log.mu.Lock()
			defer log.mu.Unlock()
			f.cfg.MaxSize = cmp.Or(l.maxSize, f.cfg.MaxSize)
			f.cfg.Backup = cmp.Or(l.backup, f.cfg.Backup)
			return log
		}
	}
	return nil
}

func (d *Dispatcher) open(spec Logger, cfg Config, fallback io.Writer) (io.Writer, error) {
	var log *Log
	var err error
	switch {
	case spec.socket != nil:
		if log, err = Dial(*spec.socket, cfg); err != nil {
			d.DialErrors = append(d.DialErrors, err)
		}
	case spec.file != "":
		cfg.Backup = spec.backup // Config.Backup belongs to the logto file
		if spec.maxSize > 0 {
			cfg.MaxSize = spec.maxSize
		}
		if log, err = Open(spec.file, cfg, false); err != nil {
			return nil, err
		}
	default:
		return fallback, nil
	}

	d.Logs = append(d.Logs, log)
	return log, nil
}

// EscapesQuotes reports whether every logger receives its lines through an encoder that escapes quotes.
func (p Plan) EscapesQuotes() bool {
	escapes := func(name string) bool { return p.newSink(name, nil).escapesQuotes() }
	hasDefault := slices.ContainsFunc(p.Loggers, func(l Logger) bool { return l.Name == "" })
	if !hasDefault && !escapes("") {
		return false
	}
	return !slices.ContainsFunc(p.Loggers, func(l Logger) bool { return !escapes(l.Name) })
}

func (p Plan) newSink(name string, w io.Writer) sink {
	s := sink{name: name, w: w}
	for _, e := range p.Encoders {
		if e.For == "" || e.For == name {
			s.encoders = append(s.encoders, e)
		}
	}
	return s
}

// Write dispatches one line. It never returns an error.
func (d *Dispatcher) Write(line []byte) (int, error) { return d.writeWithInfo(line, recordInfo{}) }

// WriteEscaped is like Write for a line in whose fields quotes are escaped. A logger whose encoder escapes quotes receives
// raw instead, which is the same line without the escapes.
func (d *Dispatcher) WriteEscaped(line, raw []byte) { d.dispatch(line, raw, recordInfo{}) }

func (d *Dispatcher) writeWithInfo(line []byte, info recordInfo) (int, error) {
	d.dispatch(line, line, info)
	return len(line), nil
}

func (d *Dispatcher) dispatch(line, raw []byte, info recordInfo) {
	text := strings.TrimSuffix(string(line), "\n")
	is := func(p Pattern) bool { return p(text) }
	if slices.ContainsFunc(d.plan.Drop, is) || (len(d.plan.Only) > 0 && !slices.ContainsFunc(d.plan.Only, is)) {
		return
	}

	taken := false
	for _, s := range d.sinks {
		if s.name != "" && slices.ContainsFunc(d.plan.Routes, func(r Route) bool { return r.Name == s.name && r.Match(text) }) {
			s.write(line, raw, info)
			taken = true
		}
	}

	if taken {
		return
	}

	for _, s := range d.sinks {
		if s.name == "" {
			s.write(line, raw, info)
			taken = true
		}
	}

	if !taken {
		d.fallback.write(line, raw, info)
	}
}

func (s sink) escapesQuotes() bool {
	return slices.ContainsFunc(s.encoders, func(e Encoder) bool { return e.quotes })
}

// write encodes and writes one line. Unlike uWSGI, it adds a newline if a text encoder removed it.
func (s sink) write(line, raw []byte, info recordInfo) {
	if s.escapesQuotes() {
		line = raw
	}

	if len(s.encoders) > 0 {
		now := time.Now()
		binary := false
		line = slices.Clone(line)
		for _, e := range s.encoders {
			line = e.encode(line, now)
			binary = binary || e.binary
		}
		if !binary && !strings.HasSuffix(string(line), "\n") {
			line = append(line, '\n')
		}
	}
	_, _ = writeLine(s.w, line, info) // the caller cannot handle a logging error
}
