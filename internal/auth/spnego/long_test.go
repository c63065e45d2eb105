//go:build long

package spnego

const negotiations = 100_000
