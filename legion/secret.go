package legion

import (
	"encoding/hex"
	"fmt"
	"slices"
)

// acceptedKeys returns the keys that a member accepts. It seals its announcements with the first one.
func acceptedKeys(cfg Config, clusterKeys [][]byte) ([]legionKeys, error) {
	var keys []legionKeys
	if cfg.Secret != "" {
		keys = append(keys, newLegionKeys(cfg.Secret, cfg.Name))
	} else {
		for _, k := range clusterKeys {
			keys = append(keys, newLegionKeys(string(k), cfg.Name))
		}
	}

	if len(keys) == 0 {
		return nil, fmt.Errorf("legion %s: neither a secret nor a cluster key is set", cfg.Name)
	}
	if cfg.OldSecret != "" {
		keys = append(keys, newLegionKeys(cfg.OldSecret, cfg.Name))
	}
	return keys, nil
}

// KeyIDs identifies the secrets that a member accepts, starting with the one that it sends with. Each ID is the keyed
// hash that also appears in the header of an announcement.
type KeyIDs []string

// KeyIDs returns the IDs of this member's secrets.
func (l *Legion) KeyIDs() KeyIDs {
	var ids KeyIDs
	for _, k := range l.memberSet.opener.secrets { // immutable after New
		ids = append(ids, hex.EncodeToString(k.id[:]))
	}
	return ids
}

// Compatible reports whether two members can read each other's announcements. That holds in every round of a secret
// rotation.
func (k KeyIDs) Compatible(b KeyIDs) bool {
	return len(k) > 0 && len(b) > 0 && slices.Contains(b, k[0]) && slices.Contains(k, b[0])
}
