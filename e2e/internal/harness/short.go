//go:build !long

package harness

const longTier = false
