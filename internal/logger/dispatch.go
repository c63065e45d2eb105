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

// Plan says which lines go where, and in what form, as uWSGI's options have it. Without a logger for all lines they go on to
// where they went before.
type Plan struct {
	Drop     []Pattern // lines of which nobody hears
	Only     []Pattern // if there are any, nobody hears of others
	Loggers  []Logger
	Routes   []Route
	Encoders []Encoder // the output of one is the input of the next
}

// Pattern says whether a line is meant.
type Pattern func(line string) bool

// Route brings lines to one logger, and to no other that has not a route for them, too.
type Route struct {
	Name string // of a logger
	Is   Pattern
}

// Logger is one place for lines. Those for a logger with a name are chosen by routes.
type Logger struct {
	Name    string
	file    string // one of these, or neither: where lines went before
	socket  *SocketTarget
	maxSize int64  // instead of Config.MaxSize
	backup  string // instead of Config.Backup
}

// IsEmpty says that the plan changes nothing.
func (p Plan) IsEmpty() bool {
	return len(p.Drop)+len(p.Only)+len(p.Loggers)+len(p.Routes)+len(p.Encoders) == 0
}

// Named says whether there is a logger of that name.
func (p Plan) Named(name string) bool {
	return slices.ContainsFunc(p.Loggers, func(l Logger) bool { return l.Name == name })
}

// ParseLogger reads [NAME ]KIND[:ARGS].
func ParseLogger(text string) (Logger, error) {
	var l Logger
	if name, fallback, ok := strings.Cut(text, " "); ok && !strings.Contains(name, ":") {
		l.Name, text = name, strings.TrimSpace(fallback)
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
		err = fmt.Errorf("%q is no logger: write file:FILE, syslog[:IDENT[,FACILITY]], rsyslog:HOST[:PORT][,IDENT], socket:HOST:PORT or stdio", kind)
	}
	return l, err
}

// setFile reads FILE, or uWSGI's logfile=FILE,maxsize=BYTES,backupname=FILE.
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
					return fmt.Errorf("maxsize=%s is no number of bytes", value)
				}
				l.maxSize = n
			default:
				return fmt.Errorf("%q is no key of a file: there are logfile, maxsize and backupname", key)
			}
		}
	}
	if l.file == "" {
		return errors.New("which file? Write file:FILE")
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
	return 0, fmt.Errorf("%q is no facility of syslog: there are daemon, user, local0 to local7 and more", name)
}

func checkAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if n, numberErr := strconv.Atoi(port); err != nil || host == "" || numberErr != nil || n < 1 || n > 65535 {
		return fmt.Errorf("%q is not HOST:PORT", addr)
	}
	return nil
}

// Lines brings each line to the loggers that it is for.
type Lines struct {
	plan     Plan
	sinks    []sink
	fallback sink // for lines that no logger is for

	Logs []*Log  // that were opened, without those that were open before
	Away []error // why some of them are not reached yet
}

type sink struct {
	name     string
	w        io.Writer
	encoders []Encoder
}

// Open opens what a plan names. rest is where lines went before, and others are logs that are open already: a file that one of
// them has is shared with it, and stays its own to close.
func (p Plan) Open(cfg Config, fallback io.Writer, others []*Log) (*Lines, error) {
	l := &Lines{plan: p, fallback: p.newSink("", fallback)}
	for _, spec := range p.Loggers {
		if log := spec.findOpenLog(slices.Concat(others, l.Logs)); log != nil {
			l.sinks = append(l.sinks, p.newSink(spec.Name, log))
			continue
		}
		w, err := l.open(spec, cfg, fallback)
		if err != nil {
			for _, opened := range l.Logs {
				opened.Close()
			}
			return nil, err
		}
		l.sinks = append(l.sinks, p.newSink(spec.Name, w))
	}
	return l, nil
}

// findOpenLog finds the log that has the file of a logger: two logs would put it aside under each other. What the logger says of
// the file counts from now on.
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

func (l *Lines) open(spec Logger, cfg Config, fallback io.Writer) (io.Writer, error) {
	var log *Log
	var err error
	switch {
	case spec.socket != nil:
		if log, err = Dial(*spec.socket, cfg); err != nil {
			l.Away = append(l.Away, err)
		}
	case spec.file != "":
		cfg.Backup = spec.backup // Config's is that of another file
		if spec.maxSize > 0 {
			cfg.MaxSize = spec.maxSize
		}
		if log, err = Open(spec.file, cfg, false); err != nil {
			return nil, err
		}
	default:
		return fallback, nil
	}
	l.Logs = append(l.Logs, log)
	return log, nil
}

func (p Plan) newSink(name string, w io.Writer) sink {
	o := sink{name: name, w: w}
	for _, e := range p.Encoders {
		if e.For == "" || e.For == name {
			o.encoders = append(o.encoders, e)
		}
	}
	return o
}

// Write writes a line. It never fails.
func (l *Lines) Write(line []byte) (int, error) {
	text := strings.TrimSuffix(string(line), "\n")
	is := func(p Pattern) bool { return p(text) }
	if slices.ContainsFunc(l.plan.Drop, is) || len(l.plan.Only) > 0 && !slices.ContainsFunc(l.plan.Only, is) {
		return len(line), nil
	}
	taken := false
	for _, o := range l.sinks {
		if o.name != "" && slices.ContainsFunc(l.plan.Routes, func(r Route) bool { return r.Name == o.name && r.Is(text) }) {
			o.write(line)
			taken = true
		}
	}
	if taken {
		return len(line), nil
	}
	for _, o := range l.sinks {
		if o.name == "" {
			o.write(line)
			taken = true
		}
	}
	if !taken {
		l.fallback.write(line)
	}
	return len(line), nil
}

// write adds the end of a line where an encoder has left it out: uWSGI writes all into one line then.
func (o sink) write(line []byte) {
	if len(o.encoders) > 0 {
		now, binary := time.Now(), false
		line = slices.Clone(line)
		for _, e := range o.encoders {
			line = e.encode(line, now)
			binary = binary || e.binary
		}
		if !binary && !strings.HasSuffix(string(line), "\n") {
			line = append(line, '\n')
		}
	}
	o.w.Write(line) //nolint:errcheck // nobody who logs can do anything about it
}
