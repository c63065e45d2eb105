package lord

import (
	"slices"
)

// An attachment is opaque data in a snapshot. It is stored as vacant legions whose Dead keys are the numbered pieces
// of the data, so a version without attachments can still load the snapshot.
const (
	attachmentKeyPrefix  = standingKeyPrefix + "\x00attachment"
	attachmentPiece      = maxName - 1 // the first byte of a key is the number of the piece
	maxAttachmentRecords = 32

	// MaxAttachment is the maximum size of an attachment in bytes.
	MaxAttachment = maxAttachmentRecords * maxMarks * attachmentPiece
)

func attachmentRecords(data []byte) (records []State) {
	for part := range slices.Chunk(data, maxMarks*attachmentPiece) {
		s := State{Legion: attachmentKeyPrefix + string([]byte{byte(len(records))}), Dead: map[string]uint64{}}
		for piece := range slices.Chunk(part, attachmentPiece) {
			s.Dead[string([]byte{byte(len(s.Dead))})+string(piece)] = 0
		}
		records = append(records, s)
	}
	return records
}

// takeAttachment removes the records of an attachment from legions and returns their data.
func takeAttachment(legions map[string]State) (data []byte) {
	for i := range maxAttachmentRecords {
		key := attachmentKeyPrefix + string([]byte{byte(i)})
		for _, piece := range sortedKeys(legions[key].Dead) {
			data = append(data, piece[min(1, len(piece)):]...)
		}
		delete(legions, key)
	}
	return data
}
