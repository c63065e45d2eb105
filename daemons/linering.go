package daemons

import "slices"

// maxBufferedLines is the number of output lines that the node keeps for each program.
const maxBufferedLines = 1000

// outputLine is one line of a program's output. The stream is empty for a line that was inherited in an upgrade.
type outputLine struct{ stream, text string }

// lineRing is a ring buffer of a program's most recent output lines.
type lineRing struct {
	lines []outputLine
	next  int // index to overwrite next once lines is full
}

func (r *lineRing) add(line outputLine) {
	if len(r.lines) < maxBufferedLines {
		r.lines = append(r.lines, line)
		return
	}
	r.lines[r.next] = line
	r.next = (r.next + 1) % maxBufferedLines
}

// last returns up to n of the most recent lines, oldest first.
func (r *lineRing) last(n int) []string {
	n = max(0, min(n, len(r.lines)))
	out := make([]string, 0, n)
	for i := len(r.lines) - n; i < len(r.lines); i++ {
		out = append(out, r.lines[(r.next+i)%len(r.lines)].text)
	}
	return out
}

// OutputFunc receives one line of a daemon's output. stream is "stdout" or "stderr". It must not block or call the
// Guardian.
type OutputFunc func(daemon, stream, text string)

// OnOutput passes the daemons' output to f, starting with the lines that arrived since Start or Adopt. The output of
// hooks and jobs is left out.
func (g *Guardian) OnOutput(f OutputFunc) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.onOutput = f
	for name, r := range g.output {
		for _, line := range slices.Concat(r.lines[r.next:], r.lines[:r.next]) {
			g.forwardLine(name, line)
		}
	}
}

// forwardLine passes a new line of a daemon to the function set by OnOutput. g.mu must be held.
func (g *Guardian) forwardLine(source string, line outputLine) {
	if g.onOutput != nil && line.stream != "" && slices.ContainsFunc(g.spec.Daemons, func(d Daemon) bool { return d.Name == source }) {
		g.onOutput(source, line.stream, line.text)
	}
}

// OnOutput passes the output of the guardians that the Supervisor starts to f. Call it before Run.
func (s *Supervisor) OnOutput(f OutputFunc) { s.onOutput = f }
