package legion

import (
	"fmt"
	"uuid"
)

// nodeUUID is a node ID in the binary form used in announcements. The zero value means no node.
type nodeUUID uuid.UUID

// parseUUID parses a UUID in canonical form: 36 characters, lower case.
func parseUUID(text string) (nodeUUID, error) {
	if id, err := uuid.Parse(text); err == nil && nodeUUID(id).String() == text {
		return nodeUUID(id), nil
	}
	return nodeUUID{}, fmt.Errorf("legion: node ID %q is not a UUID", text)
}

// String returns the UUID in canonical form, or "" for the zero value.
func (u nodeUUID) String() string {
	if u == (nodeUUID{}) {
		return ""
	}
	return uuid.UUID(u).String()
}
