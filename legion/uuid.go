package legion

import (
	"encoding/hex"
	"fmt"
)

// nodeUUID is a node ID in the binary form used in announcements. The zero value means no node.
type nodeUUID [16]byte

// parseUUID parses a UUID in canonical form: 36 characters, lower case.
func parseUUID(text string) (id nodeUUID, err error) {
	if len(text) == 36 && text[8] == '-' && text[13] == '-' && text[18] == '-' && text[23] == '-' {
		plain := text[:8] + text[9:13] + text[14:18] + text[19:23] + text[24:]
		if _, err := hex.Decode(id[:], []byte(plain)); err == nil && id.String() == text {
			return id, nil
		}
	}
	return nodeUUID{}, fmt.Errorf("legion: node ID %q is not a UUID", text)
}

// String returns the UUID in canonical form, or "" for the zero value.
func (id nodeUUID) String() string {
	if id == (nodeUUID{}) {
		return ""
	}
	h := hex.EncodeToString(id[:])
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}
