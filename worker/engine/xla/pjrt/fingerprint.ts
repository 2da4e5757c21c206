import { createHash } from 'node:crypto';
import { closeSync, existsSync, fstatSync, openSync, readFileSync, readSync } from 'node:fs';

/** The bytes of a library that are hashed, which cover its ELF headers and build ID. A full hash takes seconds. */
const headBytes = 65_536;

/** A SHA-256 of `facts` and of the identity of those `binaries` that exist. It does not depend on their paths. */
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

/** The host's instruction set extensions, for which the CPU plugin generates its code. */
export function cpuFeatures(): string {
  return /^flags\s*:(.*)$/m.exec(readFileSync('/proc/cpuinfo', 'utf8'))?.[1] ?? '';
}
