package guardian

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

const (
	maxLineBytes   = 4096      // longer lines are cut
	maxReadPerPipe = 32 << 10  // read from one program before the others and the deadline have their turn
	maxQueuedBytes = 128 << 10 // for the node; above it, lines are counted and not kept
)

// outputPipe is one output stream of a program.
type outputPipe struct {
	fd             int
	source, stream string
	partial        []byte    // of a line that has not ended
	tail           *[]string // of a job: the last lines of both its streams
}

// newOutputPipe makes a pipe for a program and returns the program's end.
func (g *guardianProcess) newOutputPipe(source, stream string) (int, error) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		return -1, os.NewSyscallError("pipe", err)
	}
	unix.SetNonblock(p[0], true) //nolint:errcheck // cannot fail on a pipe
	g.pipes = append(g.pipes, &outputPipe{fd: p[0], source: source, stream: stream})
	return p[1], nil
}

// readOutput moves output on. It reads whether or not anybody listens, so no program ever waits for the node.
func (g *guardianProcess) readOutput() {
	kept := g.pipes[:0]
	for _, t := range g.pipes {
		open := true
		for read := 0; open && read < maxReadPerPipe; {
			n, err := unix.Read(t.fd, g.buf[:])
			if err == unix.EAGAIN || err == unix.EINTR {
				break
			}
			if n <= 0 {
				open = false
				break
			}
			read += n
			t.splitLines(g.buf[:n], t.withTail(g.sendLine))
		}
		if open {
			kept = append(kept, t)
			continue
		}
		t.flushPartial(t.withTail(g.sendLine))
		unix.Close(t.fd)
		t.fd = -1
	}
	clear(g.pipes[len(kept):])
	g.pipes = kept
}

// withTail has the lines of a job kept on their way.
func (t *outputPipe) withTail(emit func(source, stream string, text []byte)) func(source, stream string, text []byte) {
	if t.tail == nil {
		return emit
	}
	return func(source, stream string, text []byte) {
		*t.tail = append(*t.tail, string(text))
		*t.tail = (*t.tail)[max(0, len(*t.tail)-protocol.TailLines):]
		emit(source, stream, text)
	}
}

// splitLines takes lines out of what was read.
func (t *outputPipe) splitLines(b []byte, emit func(tag, stream string, text []byte)) {
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\n')
		part := b
		if i >= 0 {
			part = b[:i]
		}
		part = part[:min(len(part), maxLineBytes-len(t.partial))]
		whole := len(t.partial)+len(part) == maxLineBytes
		b = b[len(part):]
		if !whole && i < 0 {
			t.partial = append(t.partial, part...)
			return
		}
		if i >= 0 && len(part) == i {
			b = b[1:]
		}
		if len(t.partial) > 0 {
			part = append(t.partial, part...)
			t.partial = t.partial[:0]
		}
		emit(t.source, t.stream, bytes.TrimSuffix(part, []byte("\r")))
	}
}

// flushPartial tells the last line, which had no end.
func (t *outputPipe) flushPartial(emit func(tag, stream string, text []byte)) {
	if len(t.partial) > 0 {
		emit(t.source, t.stream, t.partial)
		t.partial = nil
	}
}

// sendQueue is what the node has not taken yet.
type sendQueue struct {
	buf     []byte
	dropped uint64
}

func (o *sendQueue) pending() bool { return len(o.buf) > 0 }

// push queues what has to arrive: there is little of it.
func (o *sendQueue) push(m *protocol.Message) {
	b, err := protocol.AppendFrame(o.buf, m)
	if err == nil {
		o.buf = b
	}
}

// dropIfFull says that the node does not keep up; what may be lost is only counted then.
func (o *sendQueue) dropIfFull() bool {
	if len(o.buf) <= maxQueuedBytes {
		return false
	}
	o.dropped++
	return true
}

// pushOrDrop queues what is lost when the node does not read.
func (o *sendQueue) pushOrDrop(m *protocol.Message) {
	if o.dropIfFull() {
		return
	}
	if o.dropped > 0 {
		o.push(&protocol.Message{Kind: protocol.KindDropped, Count: o.dropped})
		o.dropped = 0
	}
	o.push(m)
}

func (g *guardianProcess) sendLine(source, stream string, text []byte) {
	if !g.eof && !g.out.dropIfFull() {
		g.out.pushOrDrop(&protocol.Message{Kind: protocol.KindLine, Source: source, Stream: stream, Text: string(text)})
	}
}

// sendLog writes to the node's log.
func (g *guardianProcess) sendLog(source, text string, warn bool) {
	if !g.eof {
		g.out.pushOrDrop(&protocol.Message{Kind: protocol.KindLog, Source: source, Text: text, Warn: warn})
	}
}

// flush gives the node what it takes without waiting.
func (g *guardianProcess) flush() {
	for !g.eof && len(g.out.buf) > 0 {
		n, err := unix.Write(g.control, g.out.buf)
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EAGAIN:
			return
		case err != nil:
			g.out.buf = nil // the end of the channel is seen by drain
			return
		}
		g.out.buf = append(g.out.buf[:0], g.out.buf[n:]...)
	}
}
