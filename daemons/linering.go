package daemons

// maxBufferedLines is the number of output lines that the node keeps for each program.
const maxBufferedLines = 1000

// lineRing is a ring buffer of a program's most recent output lines.
type lineRing struct {
	lines []string
	next  int // index to overwrite next once lines is full
}

func (r *lineRing) add(line string) {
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
		out = append(out, r.lines[(r.next+i)%len(r.lines)])
	}
	return out
}
