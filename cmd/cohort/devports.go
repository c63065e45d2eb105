package main

import (
	"errors"
	"fmt"
	"net"
	"syscall"
)

const (
	// devPortCount is the number of consecutive ports that "cohort dev" uses: three for each of three nodes, and one for
	// memcached, which runs on one node at a time.
	devPortCount = 10
	// maxBasePort is the highest base port at which all of those ports exist.
	maxBasePort = 65535 - devPortCount + 1

	// Without --base-port, "cohort dev" uses the first free range that starts at one of these ports.
	firstBasePort = 7401
	lastBasePort  = 8381
	basePortStep  = 20
)

// portReservation is a range of devPortCount ports. It holds an abstract unix socket as a lock for each port, so that
// another "cohort dev" avoids the port even while the node that uses it is not running.
type portReservation struct {
	base  int
	locks []net.Listener
}

// reservePorts reserves the range that starts at base, or the first free default range if base is 0.
func reservePorts(base int) (r *portReservation, err error) {
	if base != 0 {
		if r, err = reserveRange(base); err != nil {
			return nil, fmt.Errorf("--base-port %d needs ports %d to %d: %w; choose another base port, or omit the flag to use free ports",
				base, base, base+devPortCount-1, err)
		}
		return r, nil
	}

	for base = firstBasePort; base <= lastBasePort; base += basePortStep {
		if r, err = reserveRange(base); err == nil {
			return r, nil
		}
	}
	return nil, fmt.Errorf("found no %d free ports from %d on: %w; choose others with --base-port", devPortCount, firstBasePort, err)
}

func reserveRange(base int) (*portReservation, error) {
	r := &portReservation{base: base}
	for port := base; port < base+devPortCount; port++ {
		lock, err := net.Listen("unix", fmt.Sprintf("@cohort-dev-%d", port))
		if err == nil {
			r.locks = append(r.locks, lock)
			err = probePort(port)
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			err = fmt.Errorf("port %d is in use", port)
		}
		if err != nil {
			r.release()
			return nil, err
		}
	}
	return r, nil
}

// assign gives each node its addresses. Ports with the same purpose are adjacent.
func (r *portReservation) assign(nodes []*devNode) {
	for i, n := range nodes {
		for purpose, addr := range []*string{&n.api, &n.http, &n.gossip} {
			*addr = loopbackAddress(r.base + purpose*len(nodes) + i)
		}
		n.cache = loopbackAddress(r.base + devPortCount - 1)
	}
}

func (r *portReservation) release() {
	for _, lock := range r.locks {
		lock.Close()
	}
}

// probePort returns an error unless the port can be bound for both TCP and UDP.
func probePort(port int) error {
	l, err := net.Listen("tcp", loopbackAddress(port))
	if err != nil {
		return err
	}
	defer l.Close()
	p, err := net.ListenPacket("udp", loopbackAddress(port))
	if err != nil {
		return err
	}
	return p.Close()
}

func loopbackAddress(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
