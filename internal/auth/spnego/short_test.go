//go:build !long && !race

package spnego

const negotiations = 20_000
