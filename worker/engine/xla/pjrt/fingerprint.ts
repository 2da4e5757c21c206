import { createHash } from 'node:crypto';
import { closeSync, existsSync, fstatSync, openSync, readFileSync, readSync } from 'node:fs';

/** How much of a library is hashed. Hashing it all would take seconds, and the first bytes include the ELF build ID. */
const headBytes = 65_536;

/** Hashes `facts`, and the size and first bytes of each file in `binaries`. Missing files are skipped. */
export function fingerprintOf(binaries: readonly string[], facts: readonly (string | number)[]): string {
  const hash = createHash('sha256').update(JSON.stringify(facts));
  for (const file of binaries.filter((binary) => existsSync(binary))) {
    const descriptor = openSync(file, 'r');
    try {
      const head = Buffer.alloc(headBytes);
      readSync(descriptor, head);
      hash.update(head).update(String(fstatSync(descriptor).size));
    } finally {
      closeSync(descriptor);
    }
  }
  return hash.digest('hex');
}

/** The host CPU's instruction set extensions. Code that XLA compiles for the CPU depends on these extensions. */
export function cpuFeatures(): string {
  return /^flags\s*:(.*)$/m.exec(readFileSync('/proc/cpuinfo', 'utf8'))?.[1] ?? '';
}
