package remote

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// memcachedProtocol implements the memcached text protocol (doc/protocol.txt in the memcached sources).
type memcached struct{}

// maxKeyLen is memcached's limit on the length of a key, in bytes.
const longestKey = 250

// checkKey rejects keys with spaces or control characters, which would allow command injection.
func (memcached) check(key string) error {
	if key == "" || len(key) > longestKey {
		return fmt.Errorf("invalid key length %d; memcached accepts 1 to %d bytes", len(key), longestKey)
	}
	for i := range len(key) {
		if key[i] <= ' ' || key[i] == 0x7f {
			return errors.New("key contains a space or a control character")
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
		return 0, fmt.Errorf("unexpected memcached reply %q", line)
	}
	size, err := strconv.ParseInt(words[3], 10, 64)
	if err != nil || size < 0 {
		return 0, fmt.Errorf("unexpected memcached reply %q", line)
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
			return fmt.Errorf("unexpected memcached reply %q after the value", line)
		}
	}
	return nil
}

// maxRelativeExpiry is the largest expiry, in seconds, that memcached treats as a duration. Larger values are Unix
// timestamps.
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
		return fmt.Errorf("unexpected memcached reply %q", line)
	}
	return nil
}
