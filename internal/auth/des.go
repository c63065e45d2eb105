package auth

// desCrypt implements traditional crypt(3): 25 DES iterations keyed by the first eight bytes of the password, with a
// two-character salt. It exists because most password files written for uWSGI use it and no pure Go library provides
// it. An attacker who can read such hashes can crack them within hours.
func desCrypt(password, salt string) string {
	var key, block [64]byte // one byte per bit, most significant bit first
	for i := range min(len(password), 8) {
		for j := range 7 { // each character supplies seven key bits; the eighth is the parity bit
			key[8*i+j] = password[i] >> (6 - j) & 1
		}
	}

	expand := desExpand
	for i := range 12 { // each salt bit swaps two entries of the expansion table
		if fromItoa64(salt[i/6])>>(i%6)&1 == 1 {
			expand[i], expand[i+24] = expand[i+24], expand[i]
		}
	}

	keys := desRoundKeys(&key)
	for range 25 {
		desEncrypt(&block, &keys, &expand)
	}

	out := []byte(salt)
	for i := 0; i < 66; i += 6 {
		var c byte
		for j := i; j < i+6; j++ {
			c <<= 1
			if j < 64 {
				c |= block[j]
			}
		}
		out = append(out, itoa64[c])
	}
	return string(out)
}

func desRoundKeys(key *[64]byte) (keys [16][48]byte) {
	var halves [56]byte
	for i, from := range desChoice1 {
		halves[i] = key[from]
	}

	for round := range keys {
		shift := 2
		if round == 0 || round == 1 || round == 8 || round == 15 {
			shift = 1
		}

		for range shift {
			first, middle := halves[0], halves[28]
			copy(halves[:27], halves[1:28])
			copy(halves[28:55], halves[29:])
			halves[27] = first
			halves[55] = middle
		}

		for i, from := range desChoice2 {
			keys[round][i] = halves[from]
		}
	}
	return keys
}

func desEncrypt(block *[64]byte, keys *[16][48]byte, expand *[48]byte) {
	var mixed [64]byte
	for i, from := range desInitial {
		mixed[i] = block[from]
	}

	left, right := mixed[:32], mixed[32:]
	for round := range keys {
		var found, next [32]byte
		for box := range desBoxes {
			var in [6]byte
			for i := range in {
				in[i] = right[expand[6*box+i]] ^ keys[round][6*box+i]
			}
			row := in[0]<<1 | in[5]
			column := in[1]<<3 | in[2]<<2 | in[3]<<1 | in[4]
			out := unHex(desBoxes[box][16*row+column])
			for i := range 4 {
				found[4*box+i] = out >> (3 - i) & 1
			}
		}

		for i, from := range desPermute {
			next[i] = left[i] ^ found[from]
		}
		copy(left, right)
		copy(right, next[:])
	}

	var swapped [64]byte
	copy(swapped[:32], right)
	copy(swapped[32:], left)
	for i, from := range desFinal {
		block[i] = swapped[from]
	}
}

func unHex(c byte) byte {
	if c >= 'a' {
		return c - 'a' + 10
	}
	return c - '0'
}

// itoa64 is the base-64 alphabet of crypt(3).
const itoa64 = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

func fromItoa64(c byte) byte {
	for i := range len(itoa64) {
		if itoa64[i] == c {
			return byte(i)
		}
	}
	return 0
}

func isItoa64(text string) bool {
	for i := range len(text) {
		if text[i] != '.' && fromItoa64(text[i]) == 0 {
			return false
		}
	}
	return true
}

// The DES tables from FIPS 46-3, with zero-based indexes.
var (
	desInitial = [64]byte{
		57, 49, 41, 33, 25, 17, 9, 1, 59, 51, 43, 35, 27, 19, 11, 3,
		61, 53, 45, 37, 29, 21, 13, 5, 63, 55, 47, 39, 31, 23, 15, 7,
		56, 48, 40, 32, 24, 16, 8, 0, 58, 50, 42, 34, 26, 18, 10, 2,
		60, 52, 44, 36, 28, 20, 12, 4, 62, 54, 46, 38, 30, 22, 14, 6,
	}
	desFinal = [64]byte{
		39, 7, 47, 15, 55, 23, 63, 31, 38, 6, 46, 14, 54, 22, 62, 30,
		37, 5, 45, 13, 53, 21, 61, 29, 36, 4, 44, 12, 52, 20, 60, 28,
		35, 3, 43, 11, 51, 19, 59, 27, 34, 2, 42, 10, 50, 18, 58, 26,
		33, 1, 41, 9, 49, 17, 57, 25, 32, 0, 40, 8, 48, 16, 56, 24,
	}
	desExpand = [48]byte{
		31, 0, 1, 2, 3, 4, 3, 4, 5, 6, 7, 8,
		7, 8, 9, 10, 11, 12, 11, 12, 13, 14, 15, 16,
		15, 16, 17, 18, 19, 20, 19, 20, 21, 22, 23, 24,
		23, 24, 25, 26, 27, 28, 27, 28, 29, 30, 31, 0,
	}
	desPermute = [32]byte{
		15, 6, 19, 20, 28, 11, 27, 16, 0, 14, 22, 25, 4, 17, 30, 9,
		1, 7, 23, 13, 31, 26, 2, 8, 18, 12, 29, 5, 21, 10, 3, 24,
	}
	desChoice1 = [56]byte{
		56, 48, 40, 32, 24, 16, 8, 0, 57, 49, 41, 33, 25, 17,
		9, 1, 58, 50, 42, 34, 26, 18, 10, 2, 59, 51, 43, 35,
		62, 54, 46, 38, 30, 22, 14, 6, 61, 53, 45, 37, 29, 21,
		13, 5, 60, 52, 44, 36, 28, 20, 12, 4, 27, 19, 11, 3,
	}
	desChoice2 = [48]byte{
		13, 16, 10, 23, 0, 4, 2, 27, 14, 5, 20, 9,
		22, 18, 11, 3, 25, 7, 15, 6, 26, 19, 12, 1,
		40, 51, 30, 36, 46, 54, 29, 39, 50, 44, 32, 47,
		43, 48, 38, 55, 33, 52, 45, 41, 49, 35, 28, 31,
	}
	desBoxes = [8]string{
		"e4d12fb83a6c59070f74e2d1a6cb953841e8d62bfc973a50fc8249175b3ea06d",
		"f18e6b34972dc05a3d47f28ec01a69b50e7ba4d158c6932fd8a13f42b67c05e9",
		"a09e63f51dc7b428d709346a285ecbf1d6498f30b12c5ae71ad069874fe3b52c",
		"7de3069a1285bc4fd8b56f03472c1ae9a690cb7df13e52843f06a1d8945bc72e",
		"2c417ab6853fd0e9eb2c47d150fa3986421bad78f9c5630eb8c71e2d6f09a453",
		"c1af92680d34e75baf427c9561de0b389ef528c3704a1db6432c95fabe17608d",
		"4b2ef08d3c975a61d0b7491ae35c2f8614bdc37eaf6805926bd814a7950fe23c",
		"d2846fb1a93e50c71fd8a374c56b0e927b419ce206adf35821e74a8dfc90356b",
	}
)
