// Command bbolt lets the real bbolt judge database files that Kontiki wrote.
//
//	go run ./bbolt FILE...
//
// Each file gets bbolt's consistency check. Then copies of it are changed in several ways, as etcd would change them,
// and are checked and compared with a model after each transaction. For each file it prints one line: the SHA-256 of
// its buckets, keys and values, or "FAILED" and the reason.
package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	bolt "go.etcd.io/bbolt"
)

// contents maps the names of buckets to their keys and values.
type contents map[string]map[string][]byte

// An edit is one transaction in one bucket. It gets the sorted keys that the bucket had in the file.
type edit func(keys []string) (puts, deletes []string)

// Each scenario starts from the file as it was written, because bbolt repairs the pages that it rewrites.
var scenarios = map[string][]edit{
	"delete the last key":            {deleting(func(i, n int) bool { return i == n-1 })},
	"delete the first key":           {deleting(func(i, _ int) bool { return i == 0 })},
	"delete every other key, refill": {deleting(func(i, _ int) bool { return i%2 == 0 }), putAll},
	"delete all keys, refill":        {deleting(func(_, _ int) bool { return true }), putAll},
	"insert neighbours, delete them": {
		func(keys []string) (_, _ []string) { return neighbours(keys), nil },
		func(keys []string) (_, _ []string) { return nil, neighbours(keys) },
	},
}

func deleting(chosen func(i, n int) bool) edit {
	return func(keys []string) (_, deletes []string) {
		for i, key := range keys {
			if chosen(i, len(keys)) {
				deletes = append(deletes, key)
			}
		}
		return nil, deletes
	}
}

func putAll(keys []string) (puts, _ []string) { return keys, nil }

// neighbours returns a key close to each of keys, of the same length, and one more so that empty buckets get one.
func neighbours(keys []string) []string {
	near := []string{"\xff"}
	for _, key := range keys {
		next := []byte(key)
		next[len(next)-1]++
		near = append(near, string(next))
	}
	return near
}

func main() {
	for _, path := range os.Args[1:] {
		if digest, err := judge(path); err != nil {
			fmt.Printf("FAILED %s: %q\n", path, err.Error())
		} else {
			fmt.Printf("%x\n", digest)
		}
	}
}

func judge(path string) ([]byte, error) {
	file, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var written contents
	err = onCopy(path, file, func(db *bolt.DB) (err error) {
		written, err = read(db)
		return errors.Join(err, db.View(func(tx *bolt.Tx) error {
			// A backup ends in a hash, which is less than a page.
			if pages := int64(len(file) - len(file)%db.Info().PageSize); tx.Size() != pages {
				return fmt.Errorf("the file has %d bytes of pages, its meta page says %d", pages, tx.Size())
			}
			return nil
		}))
	})
	if err != nil {
		return nil, err
	}
	for name, edits := range scenarios {
		if err := onCopy(path, file, func(db *bolt.DB) error { return play(db, written, edits) }); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return written.digest(), nil
}

// onCopy opens a copy of the file with etcd's options. bbolt reports a broken invariant by a panic.
func onCopy(path string, file []byte, use func(*bolt.DB) error) (err error) {
	path += ".copy"
	if err := os.WriteFile(path, file, 0o600); err != nil {
		return err
	}
	defer os.Remove(path)
	defer func() {
		if why := recover(); why != nil {
			err = fmt.Errorf("panic: %v", why)
		}
	}()
	options := bolt.Options{NoSync: true, NoGrowSync: true, NoFreelistSync: true, FreelistType: bolt.FreelistMapType}
	db, err := bolt.Open(path, 0o600, &options)
	if err != nil {
		return err
	}
	defer db.Close()
	return use(db)
}

func play(db *bolt.DB, written contents, edits []edit) error {
	model := contents{}
	for name, rows := range written {
		model[name] = maps.Clone(rows)
	}
	for _, edit := range edits {
		err := db.Update(func(tx *bolt.Tx) (err error) {
			for name, rows := range model {
				bucket := tx.Bucket([]byte(name))
				puts, deletes := edit(slices.Sorted(maps.Keys(written[name])))
				for _, key := range puts {
					rows[key] = []byte("new")
					err = errors.Join(err, bucket.Put([]byte(key), rows[key]))
				}
				for _, key := range deletes {
					delete(rows, key)
					err = errors.Join(err, bucket.Delete([]byte(key)))
				}
			}
			return err
		})
		if err != nil {
			return err
		}
		found, err := read(db)
		if err != nil {
			return err
		}
		if !maps.EqualFunc(found, model, func(a, b map[string][]byte) bool { return maps.EqualFunc(a, b, bytes.Equal) }) {
			return errors.New("the database differs from the model")
		}
	}
	return nil
}

// read checks the database and returns all of it. A lookup has to find each key that a scan finds.
func read(db *bolt.DB) (contents, error) {
	all := contents{}
	err := db.View(func(tx *bolt.Tx) (err error) {
		for broken := range tx.Check() {
			err = errors.Join(err, broken)
		}
		if err != nil {
			return err
		}
		return tx.ForEach(func(name []byte, bucket *bolt.Bucket) error {
			rows := map[string][]byte{}
			all[string(name)] = rows
			return bucket.ForEach(func(key, value []byte) error {
				if found, _ := bucket.Cursor().Seek(key); !bytes.Equal(found, key) {
					return fmt.Errorf("bucket %s: a lookup misses the key %.20x", name, key)
				}
				rows[string(key)] = bytes.Clone(value)
				return nil
			})
		})
	})
	return all, err
}

// digest hashes each bucket's name, then its keys and values, each behind its length.
func (c contents) digest() []byte {
	hash := sha256.New()
	add := func(part []byte) {
		hash.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		hash.Write(part)
	}
	for _, name := range slices.Sorted(maps.Keys(c)) {
		add([]byte(name))
		for _, key := range slices.Sorted(maps.Keys(c[name])) {
			add([]byte(key))
			add(c[name][key])
		}
	}
	return hash.Sum(nil)
}
