import type { Transfer } from '@hayate/crds/worker-report.ts';
import { smallStateBytes } from '../../checkpoint/state-buffer.ts';

/**
 * Counts and reports the bytes of training state that a rank transfers during startup. Each report restarts the
 * `limits.startupSeconds` timeout, so that transferring a large model does not time out.
 */
export class TransferCounter {
  totalBytes: number;
  readonly #kind: Transfer['kind'];
  readonly #report: (progress: Transfer) => void;
  #bytes = 0;

  constructor(kind: Transfer['kind'], totalBytes: number, report: (progress: Transfer) => void) {
    this.#kind = kind;
    this.totalBytes = totalBytes;
    this.#report = report;
  }

  readonly add = (bytes: number): void => {
    this.#bytes += bytes;
    // If a checkpoint is corrupt, an older checkpoint is read too, so the count can exceed the expected total.
    const totalBytes = Math.max(this.#bytes, this.totalBytes);
    if (this.#bytes > smallStateBytes) this.#report({ kind: this.#kind, bytes: this.#bytes, totalBytes });
  };
}
