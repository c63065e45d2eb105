package logger

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func mustPlan(t *testing.T, loggers, encoders []string) Plan {
	t.Helper()
	var p Plan
	for _, text := range loggers {
		l, err := ParseLogger(text)
		if err != nil {
			t.Fatal(err)
		}
		p.Loggers = append(p.Loggers, l)
	}

	for _, text := range encoders {
		e, err := ParseEncoder(text)
		if err != nil {
			t.Fatal(err)
		}
		p.Encoders = append(p.Encoders, e)
	}
	return p
}

func matching(pattern string) Pattern { return regexp.MustCompile(pattern).MatchString }

func openLines(t *testing.T, p Plan, fallback io.Writer, others ...*Log) *Dispatcher {
	t.Helper()
	l, err := p.Open(Config{}, fallback, others)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, log := range l.Logs {
			log.Close()
		}
	})
	return l
}

// A line goes to the loggers whose routes match, otherwise to the unnamed loggers, otherwise to the fallback writer.
func TestRoutesSelectLoggers(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	p := mustPlan(t, []string{"errors file:" + at("errors"), "both file:" + at("both"), "file:" + at("all"), "stdio"}, nil)
	p.Routes = []Route{{"errors", matching("ERROR")}, {"errors", matching("RR")}, {"both", matching("disk")}}
	p.Drop, p.Only = []Pattern{matching("noise")}, []Pattern{matching("ERROR"), matching("[a-z]")}
	var fallback bytes.Buffer
	l := openLines(t, p, &fallback)
	for _, line := range []string{"one", "ERROR", "ERROR disk", "disk", "ERROR noise", "ONE"} {
		fmt.Fprintln(l, line)
	}

	for name, want := range map[string]string{"errors": "ERROR\nERROR disk\n", "both": "ERROR disk\ndisk\n", "all": "one\n"} {
		if got := read(t, at(name), l.Logs...); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
	if fallback.String() != "one\n" {
		t.Errorf("fallback writer has %q", fallback.String())
	}

	fallback.Reset()
	p = mustPlan(t, []string{"errors file:" + at("again")}, nil)
	p.Routes = []Route{{"errors", matching("ERROR")}}
	l = openLines(t, p, &fallback)
	fmt.Fprintln(l, "ERROR")
	fmt.Fprintln(l, "one")

	if fallback.String() != "one\n" {
		t.Errorf("without an unnamed logger, the fallback writer has %q", fallback.String())
	}
}

func TestEncodersTransformLines(t *testing.T) {
	for name, tt := range map[string]struct {
		encoders []string
		want     string // a regular expression
	}{
		"prefix":                    {[]string{"prefix *** "}, `^\*\*\* say "hi"\n$`},
		"suffix":                    {[]string{"suffix  END"}, `^say "hi"\n END\n$`},
		"applied in order":          {[]string{"format <${msg}>", "prefix -", "nl"}, `^-<say "hi">\n$`},
		"only for the named logger": {[]string{"prefix:other -", "prefix:one +"}, `^\+say "hi"\n$`},
		"msgnl":                     {[]string{"format ${msgnl}${msgnl}"}, `^say "hi"\nsay "hi"\n$`},
		"json":                      {[]string{`json {"at":"${strftime:%Y-%m-%dT%H:%M:%S}","unix":${unix},"ms":${millis},"us":${micros},"msg":"${msg}"}`}, `^{"at":"20\d\d-\d\d-\d\dT[0-9:]{8}","unix":\d{10},"ms":\d{13},"us":\d{16},"msg":"say \\"hi\\""}\n$`},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "log")
			p := mustPlan(t, []string{"one file:" + path, "other stdio"}, tt.encoders)
			p.Routes = []Route{{"one", matching("")}}
			l := openLines(t, p, io.Discard)
			fmt.Fprintln(l, `say "hi"`)
			if got := read(t, path, l.Logs...); !regexp.MustCompile(tt.want).MatchString(got) {
				t.Errorf("%q gives %q, want %s", tt.encoders, got, tt.want)
			}
		})
	}
}

// Compressed output is binary, so no newline is appended.
func TestGzipEncoderAddsNoNewline(t *testing.T) {
	var out bytes.Buffer
	l := openLines(t, mustPlan(t, nil, []string{"gzip"}), &out)
	fmt.Fprintln(l, "one")
	fmt.Fprintln(l, "two")
	r, err := gzip.NewReader(&out)
	if err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(r); string(text) != "one\ntwo\n" || err != nil {
		t.Errorf("decompressed output = %q, %v", text, err)
	}
}

func TestParseRejectsInvalidLoggersAndEncoders(t *testing.T) {
	for text, want := range map[string]string{
		"file:": "missing file name", "mongodblog:x": "unknown logger type", "file:logfile=/x,maxsize=1M": "not a positive number of bytes",
		"file:logfile=/x,size=1": "unknown key", "syslog:me,local9": "unknown syslog facility", "rsyslog:host:x": "HOST:PORT", "socket:host": "HOST:PORT",
	} {
		if _, err := ParseLogger(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseLogger(%q) = %v, want %q", text, err, want)
		}
	}

	for text, want := range map[string]string{
		"msgpack map:1": "unknown encoder", "json ${msgln}": "unknown variable ${msgln}", "format ${msg": "not closed",
	} {
		if _, err := ParseEncoder(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseEncoder(%q) = %v, want %q", text, err, want)
		}
	}
}

func TestFileLoggerAcceptsKeyValueForm(t *testing.T) {
	dir := t.TempDir()
	l := openLines(t, mustPlan(t, []string{fmt.Sprintf("file:logfile=%s/log,maxsize=5,backupname=%s/old", dir, dir)}, nil), io.Discard)
	fmt.Fprintln(l, "one")
	fmt.Fprintln(l, "two")
	if old, now := read(t, dir+"/old", l.Logs...), read(t, dir+"/log"); old != "one\n" || now != "two\n" {
		t.Errorf("the backup has %q and the log %q", old, now)
	}
}

// A file shared by several loggers is rotated once, and all of them continue in the new file.
func TestSharedFileIsRotatedOnce(t *testing.T) {
	dir := t.TempDir()
	path, backup := filepath.Join(dir, "log"), filepath.Join(dir, "old")
	logto := open(t, path, Config{Backup: filepath.Join(dir, "older")})
	ops := mustPlan(t, []string{"ops file:" + path, "file:logfile=" + path + ",backupname=" + backup}, nil)
	ops.Routes = []Route{{"ops", matching("ERROR")}}
	lines := openLines(t, ops, logto, logto)
	requests := openLines(t, mustPlan(t, []string{"file:" + dir + "/./log", "file:" + dir + "/requests"}, nil), logto, logto)
	logs := append(append([]*Log{logto}, lines.Logs...), requests.Logs...)
	fmt.Fprintln(lines, "before")

	for _, log := range logs {
		if err := log.Rotate(); err != nil {
			t.Error(err)
		}
	}

	fmt.Fprintln(logto, "logto")
	fmt.Fprintln(lines, "ERROR")
	fmt.Fprintln(lines, "line")
	fmt.Fprintln(requests, "request")
	if old, now := read(t, backup, logs...), read(t, path); old != "before\n" || now != "logto\nERROR\nline\nrequest\n" {
		t.Errorf("the backup has %q and the log %q", old, now)
	}
	if len(logs) != 2 {
		t.Errorf("%d logs for 2 files", len(logs))
	}
}

func readPacket(t *testing.T, conn net.PacketConn) string {
	t.Helper()
	buffer := make([]byte, 1<<16)
	conn.SetReadDeadline(time.Now().Add(time.Minute)) // the read below would fail too
	n, _, err := conn.ReadFrom(buffer)
	if err != nil {
		t.Fatal(err)
	}
	return string(buffer[:n])
}

func TestSocketLoggerSendsOneDatagramPerLine(t *testing.T) {
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	addr := server.LocalAddr().String()
	l := openLines(t, mustPlan(t, []string{"socket:" + addr}, nil), io.Discard)
	fmt.Fprintln(l, "hello")
	if got := readPacket(t, server); got != "hello" {
		t.Errorf("the server got %q", got)
	}

	fmt.Fprintln(l, strings.Repeat("x", 1<<17))
	if got := readPacket(t, server); len(got) != maxDatagramSize {
		t.Errorf("received %d bytes of a long line", len(got))
	}

	l = openLines(t, mustPlan(t, []string{"rsyslog:" + addr + ",me"}, nil), io.Discard)
	for line, number := range map[string]int{
		`time=x level=ERROR msg=a`: 27, `{"time":"x","level":"WARN","msg":"a"}`: 28, `level=DEBUG msg=a`: 31,
	} {
		fmt.Fprintln(l, line)
		if got := readPacket(t, server); !strings.HasPrefix(got, "<30>") {
			t.Errorf("the text of a plain line chose its severity: %q", got)
		}

		fmt.Fprintln(Records(l), line)
		want := fmt.Sprintf(`^<%d>[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d (\S+ )?me\[\d+\]: %s$`, number, regexp.QuoteMeta(line))
		if got := readPacket(t, server); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("the server got %q, want %s", got, want)
		}
	}
}

// UDP gives no error when a log server changes its address, so the Log resolves it periodically.
func TestUDPLoggerFollowsAddressChange(t *testing.T) {
	var servers [2]net.PacketConn
	for i := range servers {
		var err error
		if servers[i], err = net.ListenPacket("udp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
		defer servers[i].Close()
	}

	to := SocketTarget{Network: "udp", Addr: servers[0].LocalAddr().String()}
	log, err := Dial(to, Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })

	move := func(addr string) {
		log.Flush()
		log.opening.Wait()
		log.mu.Lock()
		defer log.mu.Unlock()
		to.Addr = addr
		log.dest, log.lastOpen = to, time.Now().Add(-time.Minute)
	}

	move(servers[1].LocalAddr().String())
	fmt.Fprintln(log, "one")
	if got := readPacket(t, servers[1]); got != "one" {
		t.Errorf("the server at the new address got %q", got)
	}

	move("nowhere")
	fmt.Fprintln(log, "two")
	if got := readPacket(t, servers[1]); got != "two" {
		t.Errorf("after a failed lookup, the server got %q", got)
	}
}

// Syslog may start after the node, or restart. Write never blocks, and dropped lines are reported.
func TestSyslogLoggerReconnectsAfterRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	var lost atomic.Uint64
	log, err := Dial(SocketTarget{Network: "unixgram", Addr: path, Syslog: true, Ident: "me", Facility: 3}, Config{Dropped: &lost})
	if err == nil {
		t.Error("Dial succeeded without a server")
	}
	t.Cleanup(func() { log.Close() })

	warnings := make(chan string, 10)
	log.Warn = func(text string, args ...any) { warnings <- fmt.Sprint(append([]any{text}, args...)...) }
	fmt.Fprintln(log, "lost")
	log.Flush()

	for round := range 2 {
		server, err := net.ListenPacket("unixgram", path)
		if err != nil {
			t.Fatal(err)
		}

		log.mu.Lock()
		log.lastOpen = time.Time{} // skip the reconnect delay
		log.mu.Unlock()
		fmt.Fprintln(log, "dropped, and triggers a reconnect")
		log.Flush()
		log.opening.Wait()
		log.lastReport = time.Time{} // skip the report rate limit; the writer goroutine is idle
		fmt.Fprintln(log, "hello")

		if got := readPacket(t, server); !strings.HasSuffix(got, "]: hello") || !strings.HasPrefix(got, "<30>") {
			t.Errorf("round %d: syslog got %q", round, got)
		}
		if text := <-warnings; !strings.Contains(text, "log lines dropped") || !strings.Contains(text, "lines2") {
			t.Errorf("round %d: warning = %q", round, text)
		}

		server.Close()
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintln(log, "dropped, because the server is down")
	}

	log.Flush()
	if lost.Load() != 5 {
		t.Errorf("dropped count = %d, want 5", lost.Load())
	}
}

// slowDestination simulates a slow DNS lookup: open blocks until the test sends an output.
type slowDestination struct{ found chan lineWriter }

func (slowDestination) name() string { return "slow" }

func (d slowDestination) open() (lineWriter, int64, error) { return <-d.found, 0, nil }

// Reopening returns an error instead of blocking on a stalled disk.
func TestReopenTimesOutOnStalledDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		found := make(chan lineWriter)
		log := newLog(slowDestination{found}, nil)
		defer log.Close()
		defer close(found)
		if err := log.flushThen(log.reopen); err == nil || !strings.Contains(err.Error(), "slow") {
			t.Errorf("reopen = %v, want an error that names the log", err)
		}
	})
}

// An unresponsive DNS server blocks neither startup nor Write nor Reopen.
func TestSlowDNSDoesNotBlockCallers(t *testing.T) {
	to := slowDestination{make(chan lineWriter)}
	log := newLog(to, nil)
	if err := log.connect(); !errors.Is(err, errDialPending) {
		t.Errorf("connect = %v, want errDialPending", err)
	}

	fmt.Fprintln(log, "lost")
	if err := log.Reopen(); err != nil {
		t.Error(err)
	}

	fmt.Fprintln(log, "lost, too")
	log.Flush()
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	opened := make(chan struct{})
	go func() {
		log.opening.Wait()
		close(opened)
	}()

	for waits := true; waits; { // serve the opens from connect, Reopen and any write retries
		out, _, err := SocketTarget{Network: "udp", Addr: server.LocalAddr().String()}.open()
		if err != nil {
			t.Fatal(err)
		}

		select {
		case to.found <- out:
		case <-opened:
			waits = false
			out.Close()
		}
	}

	fmt.Fprintln(log, "hello")
	if got := readPacket(t, server); got != "hello" {
		t.Errorf("the server got %q", got)
	}
	log.Close()
}

// For any input line, the json encoder produces valid JSON on a single line.
func FuzzEncoder(f *testing.F) {
	f.Add(`json {"msg":"${msg}"}`, "say \"hi\"\x00\xff\n")
	f.Add("format ${", "")
	f.Add("prefix:a b", "\n")

	f.Fuzz(func(t *testing.T, encoder, line string) {
		if e, err := ParseEncoder(encoder); err == nil {
			e.encode([]byte(line), time.Now())
		}
		e, err := ParseEncoder(`json {"msg":"${msgnl}"}`)
		if err != nil {
			t.Fatal(err)
		}
		if out := e.encode([]byte(line), time.Now()); !json.Valid(out) || bytes.ContainsRune(out, '\n') {
			t.Errorf("%q becomes %q", line, out)
		}
	})
}
