package remote

import (
	"errors"
	"fmt"
	"strconv"
)

// redisProtocol implements RESP, the Redis protocol. Its strings are length-prefixed, so any non-empty key is safe.
type redisProtocol struct{}

func (redisProtocol) checkKey(key string) error {
	if key == "" {
		return errors.New("the key is empty")
	}
	return nil
}

func encodeCommand(words ...string) []byte {
	out := fmt.Appendf(nil, "*%d\r\n", len(words))
	for _, word := range words {
		out = fmt.Appendf(out, "$%d\r\n%s\r\n", len(word), word)
	}
	return out
}

func (redisProtocol) get(c *conn, key string) (int64, error) {
	if _, err := c.Write(encodeCommand("GET", key)); err != nil {
		return 0, err
	}

	line, err := c.readLine()
	if err != nil {
		return 0, err
	}

	if line == "$-1" || line == "_" {
		return -1, nil
	}

	if len(line) > 1 && line[0] == '$' {
		if size, err := strconv.ParseInt(line[1:], 10, 64); err == nil && size >= 0 {
			return size, nil
		}
	}
	return 0, fmt.Errorf("unexpected redis reply %q", line)
}

func (redisProtocol) readTrailer(c *conn) error {
	line, err := c.readLine()
	if err == nil && line != "" {
		err = fmt.Errorf("unexpected redis reply %q after the value", line)
	}
	return err
}

// put sets the value and the expiry in one command, so that a failure cannot leave an item without an expiry.
func (redisProtocol) put(c *conn, key string, value []byte, expires int64) error {
	words := []string{"SET", key, string(value)}
	if expires > 0 {
		words = append(words, "EX", strconv.FormatInt(expires, 10))
	}

	if _, err := c.Write(encodeCommand(words...)); err != nil {
		return err
	}

	line, err := c.readLine()
	if err != nil {
		return err
	}

	if line != "+OK" {
		return fmt.Errorf("unexpected redis reply %q", line)
	}
	return nil
}
