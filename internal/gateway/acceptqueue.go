package gateway

import (
	"errors"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// acceptQueueTimeout limits the wait for the accept loops at shutdown.
const acceptQueueTimeout = time.Second

// emptyAcceptQueues stops new TCP connections, and waits until the queued ones are accepted. Closing a listener resets those,
// and their clients cannot know that the request was not processed. A client whose SYN is dropped meanwhile sends it again,
// and is refused. The listeners are in Config order, and must be closed afterwards.
func (g *Gateway) emptyAcceptQueues(listeners []net.Listener) {
	var stopped []*net.TCPListener
	for i, l := range listeners {
		tcp, ok := l.(*net.TCPListener)
		outlivesNode := g.cfg.Listen[i].isActivated()
		if ok && !outlivesNode && dropSYN(tcp) == nil {
			stopped = append(stopped, tcp)
		}
	}

	for start := time.Now(); len(stopped) > 0 && time.Since(start) < acceptQueueTimeout; {
		time.Sleep(drainPollInterval) // also lets a handshake on the local network end
		stopped = slices.DeleteFunc(stopped, func(l *net.TCPListener) bool { return acceptQueueOf(l).Waiting == 0 })
	}
}

// dropSYN attaches a socket filter that drops segments with the SYN flag; see SO_ATTACH_FILTER in socket(7).
func dropSYN(l *net.TCPListener) error {
	const flagsOffset, flagSYN = 13, 0x02 // in the TCP header (RFC 9293, section 3.1)
	const keep, drop = ^uint32(0), 0
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsOffset},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: flagSYN, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: keep},
		{Code: unix.BPF_RET | unix.BPF_K, K: drop},
	}

	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}

	var attachErr error
	err = raw.Control(func(fd uintptr) {
		filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
		attachErr = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &filter)
	})
	return errors.Join(err, attachErr)
}
