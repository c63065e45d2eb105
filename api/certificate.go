package api

import "time"

// The states of a [Certificate].
const (
	CertificateValid   = "valid"
	CertificateMissing = "missing"
	CertificateOverdue = "overdue" // still valid, but it should have been renewed
	CertificateExpired = "expired"
)

// Certificate is the certificate that the queried node serves for one name of the acme option.
type Certificate struct {
	Name     string    `json:"name"`
	State    string    `json:"state"`
	Issuer   string    `json:"issuer,omitempty"`
	NotAfter time.Time `json:"not_after,omitzero"` // when it expires
	RenewAt  time.Time `json:"renew_at,omitzero"`
	Error    string    `json:"error,omitempty"`   // why the last order failed, on whichever node
	RetryAt  time.Time `json:"retry_at,omitzero"` // of that order
}
