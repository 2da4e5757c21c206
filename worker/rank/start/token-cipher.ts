import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from 'node:crypto';

/*
 * Stored tokens are encrypted with AES-256-GCM, one range at a time, so that a download can begin at any range. A
 * sealed range is its nonce, its ciphertext and its tag. `place` says where the range belongs, and is authenticated
 * with it.
 */

const algorithm = 'aes-256-gcm';
const nonceBytes = 12;
const tagBytes = 16;
export const sealBytes = nonceBytes + tagBytes;

/** Derives the key from the job's TLS key, which is deleted together with the job. */
export function tokenKeyOf(privateKey: string, jobUid: string): Uint8Array {
  return new Uint8Array(hkdfSync('sha256', privateKey, jobUid, 'hayate stored tokens', 32));
}

export function seal(key: Uint8Array, place: string, range: Uint8Array): Uint8Array[] {
  const nonce = randomBytes(nonceBytes);
  const cipher = createCipheriv(algorithm, key, nonce).setAAD(Buffer.from(place));
  const ciphertext = cipher.update(range);
  cipher.final();
  return [nonce, ciphertext, cipher.getAuthTag()];
}

/** `update` allocates its result. Small results reuse memory that is in the CPU's cache, which is much faster. */
const sliceBytes = 64 << 10;

/**
 * Decrypts in place, and returns a view of `sealed`. Returns undefined if the range has been changed, or was sealed
 * with another key or for another place.
 */
export function unseal(key: Uint8Array, place: string, sealed: Uint8Array): Uint8Array | undefined {
  const decipher = createDecipheriv(algorithm, key, sealed.subarray(0, nonceBytes), { authTagLength: tagBytes });
  decipher.setAAD(Buffer.from(place)).setAuthTag(sealed.subarray(-tagBytes));
  const range = sealed.subarray(nonceBytes, -tagBytes);
  for (let at = 0; at < range.length; at += sliceBytes)
    range.set(decipher.update(range.subarray(at, at + sliceBytes)), at);
  try {
    decipher.final();
    return range;
  } catch {
    return undefined;
  }
}
