package remote

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// memcachedProtocol implements the memcached text protocol (doc/protocol.txt in the memcached sources).
type memcachedProtocol struct{}

// maxKeyLen is memcached's limit on the length of a key, in bytes.
const maxKeyLen = 250

// checkKey rejects keys with spaces or control characters, which would allow command injection.
func (memcachedProtocol) checkKey(key string) error {
	if key == "" || len(key) > maxKeyLen {
		return fmt.Errorf("invalid key length %d; memcached accepts 1 to %d bytes", len(key), maxKeyLen)
	}
	for i := range len(key) {
		if key[i] <= ' ' || key[i] == 0x7f {
			return errors.New("key contains a space or a control character")
		}
	}
	return nil
}

func (memcachedProtocol) get(c *conn, key string) (int64, error) {
	if _, err := c.Write([]byte("get " + key + "\r\n")); err != nil {
		return 0, err
	}

	line, err := c.readLine()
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

func (memcachedProtocol) readTrailer(c *conn) error {
	for _, want := range []string{"", "END"} {
		line, err := c.readLine()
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
const maxRelativeExpiry = 30 * 24 * 60 * 60

func (memcachedProtocol) put(c *conn, key string, value []byte, expires int64) error {
	if expires > maxRelativeExpiry {
		expires += time.Now().Unix()
	}

	request := fmt.Appendf(nil, "set %s 0 %d %d\r\n", key, expires, len(value))
	request = append(request, value...)
	request = append(request, "\r\n"...)
	if _, err := c.Write(request); err != nil {
		return err
	}

	line, err := c.readLine()
	if err != nil {
		return err
	}

	if line != "STORED" {
		return fmt.Errorf("unexpected memcached reply %q", line)
	}
	return nil
}
