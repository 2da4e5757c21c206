import type { Addon, Context } from '../../install/addon-api.ts';
import type { Transfer, Transfers } from '../../transfers.ts';
import { attempt } from '../errors.ts';

/** Asynchronous device-to-host copies. */
export class GpuTransfers implements Transfers {
  readonly #addon: Addon;
  readonly #context: Context;

  constructor(addon: Addon, context: Context) {
    this.#addon = addon;
    this.#context = context;
  }

  arrived(transfer: Transfer): boolean {
    return transfer === 0 || attempt('arrived', () => this.#addon.arrived(this.#context, transfer));
  }

  wait(transfer: Transfer): void {
    if (transfer !== 0) attempt('wait', () => this.#addon.wait(this.#context, transfer));
  }

  pin(memory: Float32Array): void {
    attempt('pin', () => this.#addon.pin(this.#context, memory, true));
  }

  unpin(memory: Float32Array): void {
    attempt('unpin', () => this.#addon.pin(this.#context, memory, false));
  }
}
