//go:build race || !long

package transform

const largeBodySize = 48 << 20
