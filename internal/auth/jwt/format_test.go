package jwt

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/cohortd/cohort/internal/testenv"
)

// RFC 7517 defines the fields of a key.
func TestHandoffStateMatchesGolden(t *testing.T) {
	key := jose.JSONWebKey{Key: ed25519.PublicKey(bytes.Repeat([]byte{1}, ed25519.PublicKeySize)), KeyID: "a", Algorithm: "EdDSA", Use: "sig"}
	b, err := json.Marshal(map[string][]jose.JSONWebKey{"https://example.com/jwks": {key}})
	if err != nil {
		t.Fatal(err)
	}
	testenv.GoldenText(t, "state", string(b))
}
