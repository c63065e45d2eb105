package remote

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// memcached is its text protocol: doc/protocol.txt.
type memcached struct{}

// longestKey is memcached's own limit.
const longestKey = 250

// check keeps blanks and line ends out of a command: a client must not write commands of its own.
func (memcached) check(key string) error {
	if key == "" || len(key) > longestKey {
		return fmt.Errorf("the key has %d bytes; memcached takes 1 to %d", len(key), longestKey)
	}
	for i := range len(key) {
		if key[i] <= ' ' || key[i] == 0x7f {
			return errors.New("the key has a blank or a control byte in it")
		}
	}
	return nil
}

func (memcached) get(c *conn, key string) (int64, error) {
	if _, err := c.Write([]byte("get " + key + "\r\n")); err != nil {
		return 0, err
	}
	line, err := c.line()
	if err != nil {
		return 0, err
	}
	words := strings.Fields(line)
	switch {
	case line == "END":
		return -1, nil
	case len(words) < 4 || words[0] != "VALUE" || words[1] != key:
		return 0, fmt.Errorf("memcached answers %q", line)
	}
	size, err := strconv.ParseInt(words[3], 10, 64)
	if err != nil || size < 0 {
		return 0, fmt.Errorf("memcached answers %q", line)
	}
	return size, nil
}

func (memcached) end(c *conn) error {
	for _, want := range []string{"", "END"} {
		line, err := c.line()
		if err != nil {
			return err
		}
		if line != want {
			return fmt.Errorf("memcached answers %q behind the item", line)
		}
	}
	return nil
}

// relativeMost is the longest time that memcached takes for one; above it is a date.
const relativeMost = 30 * 24 * 60 * 60

func (memcached) put(c *conn, key string, value []byte, expires int64) error {
	if expires > relativeMost {
		expires += time.Now().Unix()
	}
	head := fmt.Sprintf("set %s 0 %d %d\r\n", key, expires, len(value))
	if _, err := c.Write(append(append([]byte(head), value...), '\r', '\n')); err != nil {
		return err
	}
	line, err := c.line()
	if err != nil {
		return err
	}
	if line != "STORED" {
		return fmt.Errorf("memcached answers %q", line)
	}
	return nil
}
