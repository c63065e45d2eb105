package guardian

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

const (
	maxLineBytes   = 32 << 10  // longer output lines are split
	maxReadPerPipe = 32 << 10  // bytes per loop iteration, so that one program cannot delay the others or the deadline
	maxQueuedBytes = 128 << 10 // above this backlog for the node, output lines are counted and dropped
)

// outputPipe is the guardian's read end of a program's stdout or stderr.
type outputPipe struct {
	fd             int
	source, stream string
	partial        []byte    // incomplete last line
	tail           *[]string // for a job, the most recent lines of both streams
}

// newOutputPipe creates and registers an output pipe, and returns the write end for the program.
func (g *guardianProcess) newOutputPipe(source, stream string) (int, error) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		return -1, os.NewSyscallError("pipe", err)
	}
	unix.SetNonblock(p[0], true) // cannot fail on a pipe
	g.pipes = append(g.pipes, &outputPipe{fd: p[0], source: source, stream: stream})
	return p[1], nil
}

// readOutput reads pending program output and queues it for the node. It reads even if the node is dead or slow, so
// that no program blocks on a full pipe.
func (g *guardianProcess) readOutput() {
	kept := g.pipes[:0]
	for _, pipe := range g.pipes {
		open := true
		for read := 0; open && read < maxReadPerPipe; {
			n, err := unix.Read(pipe.fd, g.buf[:])
			if err == unix.EAGAIN || err == unix.EINTR {
				break
			}
			if n <= 0 {
				open = false
				break
			}
			read += n
			pipe.splitLines(g.buf[:n], pipe.withTail(g.sendLine))
		}

		if open {
			kept = append(kept, pipe)
			continue
		}

		pipe.flushPartial(pipe.withTail(g.sendLine))
		unix.Close(pipe.fd)
		pipe.fd = -1
	}

	clear(g.pipes[len(kept):])
	g.pipes = kept
}

// withTail wraps emit so that a job's most recent lines are also kept for its result.
func (p *outputPipe) withTail(emit func(source, stream string, text []byte)) func(source, stream string, text []byte) {
	if p.tail == nil {
		return emit
	}
	return func(source, stream string, text []byte) {
		*p.tail = append(*p.tail, string(text[:min(len(text), protocol.KeptLineBytes)]))
		*p.tail = (*p.tail)[max(0, len(*p.tail)-protocol.TailLines):]
		emit(source, stream, text)
	}
}

// splitLines calls emit for each complete line in b, and buffers an incomplete last line.
func (p *outputPipe) splitLines(b []byte, emit func(tag, stream string, text []byte)) {
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\n')
		part := b
		if i >= 0 {
			part = b[:i]
		}

		part = part[:min(len(part), maxLineBytes-len(p.partial))]
		whole := len(p.partial)+len(part) == maxLineBytes
		b = b[len(part):]
		if !whole && i < 0 {
			p.partial = append(p.partial, part...)
			return
		}

		if i >= 0 && len(part) == i {
			b = b[1:]
		}
		if len(p.partial) > 0 {
			part = append(p.partial, part...)
			p.partial = p.partial[:0]
		}
		emit(p.source, p.stream, bytes.TrimSuffix(part, []byte("\r")))
	}
}

// flushPartial emits a final line that has no trailing newline.
func (p *outputPipe) flushPartial(emit func(tag, stream string, text []byte)) {
	if len(p.partial) > 0 {
		emit(p.source, p.stream, p.partial)
		p.partial = nil
	}
}

// sendQueue buffers encoded messages until the node reads them.
type sendQueue struct {
	buf     []byte
	dropped uint64
}

func (q *sendQueue) pending() bool { return len(q.buf) > 0 }

// push queues a message that must not be dropped. Such messages are rare and small.
func (q *sendQueue) push(m *protocol.Message) {
	b, err := protocol.AppendFrame(q.buf, m)
	if err == nil {
		q.buf = b
	}
}

// dropIfFull reports whether the queue is over its limit. If so, it counts one dropped message.
func (q *sendQueue) dropIfFull() bool {
	if len(q.buf) <= maxQueuedBytes {
		return false
	}
	q.dropped++
	return true
}

// pushOrDrop queues a message, or drops it if the node is not keeping up.
func (q *sendQueue) pushOrDrop(m *protocol.Message) {
	if q.dropIfFull() {
		return
	}
	if q.dropped > 0 {
		q.push(&protocol.Message{Kind: protocol.KindDropped, Count: q.dropped})
		q.dropped = 0
	}
	q.push(m)
}

func (g *guardianProcess) sendLine(source, stream string, text []byte) {
	if !g.eof && !g.out.dropIfFull() {
		g.out.pushOrDrop(&protocol.Message{Kind: protocol.KindLine, Source: source, Stream: stream, Text: string(text)})
	}
}

// sendLog queues a message for the node's log.
func (g *guardianProcess) sendLog(source, text string, warn bool) {
	if !g.eof {
		g.out.pushOrDrop(&protocol.Message{Kind: protocol.KindLog, Source: source, Text: text, Warn: warn})
	}
}

// flush writes as much of the send queue to the node as possible without blocking.
func (g *guardianProcess) flush() {
	for !g.eof && len(g.out.buf) > 0 {
		n, err := unix.Write(g.control, g.out.buf)
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EAGAIN:
			return
		case err != nil:
			g.out.buf = nil // readControl detects the closed socket
			return
		}
		g.out.buf = append(g.out.buf[:0], g.out.buf[n:]...)
	}
}
