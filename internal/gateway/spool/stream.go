package spool

import "github.com/cohortd/cohort/router"

// DisableBuffering makes [IsStreamed] true for the request of b. The action donotbuffer: calls it before b is read.
func (b *Body) DisableBuffering() { b.unbuffered = true }

// IsStreamed reports whether the body of r must be forwarded as it arrives, whatever its size. That is so after donotbuffer:,
// and for a resumable upload. [Spool.Load] still buffers such a body if its length is unknown.
func IsStreamed(r *router.Request) bool {
	body, ok := r.HTTP.Body.(*Body)
	return ok && (body.unbuffered || isResumable(r))
}

// isResumable reports whether r is an upload whose server keeps the bytes of a failed attempt. The headers are those of tus
// and of the IETF's resumable uploads.
func isResumable(r *router.Request) bool {
	return r.HTTP.Header["Tus-Resumable"] != nil || r.HTTP.Header["Upload-Complete"] != nil
}

// IsFullDuplex reports whether r is streamed and its body has not ended. The client may then wait for a part of the response
// before it sends more.
func IsFullDuplex(r *router.Request) bool {
	return IsStreamed(r) && r.HTTP.Body.(*Body).Unread()
}

// IsConsumed reports whether [Spool.Load] has moved the body of r into a Payload. Only that Payload can supply it again.
func IsConsumed(r *router.Request) bool {
	body, ok := r.HTTP.Body.(*Body)
	return ok && body.consumed
}
