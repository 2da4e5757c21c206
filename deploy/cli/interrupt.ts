/** Signals that arrive this close together are one Ctrl-C: a terminal, npm and our launcher each pass it on. */
const sameKeyMs = 500;

/** Ctrl-C, a request to end, and the end of the terminal. */
export type Interrupt = 'SIGINT' | 'SIGTERM' | 'SIGHUP';

interface SignalSource {
  on(signal: Interrupt, listener: () => void): unknown;
}

/**
 * Aborts at the first of `signals`; a second one calls `endNow`.
 * @returns the controller; pass its signal to whatever must stop
 */
export function abortOnInterrupt(
  source: SignalSource,
  signals: readonly Interrupt[],
  now: () => number,
  endNow: () => void,
): AbortController {
  const controller = new AbortController();
  let firstMs: number | undefined;
  const onSignal = () => {
    firstMs ??= now();
    controller.abort();
    if (now() - firstMs > sameKeyMs) endNow();
  };
  for (const signal of signals) source.on(signal, onSignal);
  return controller;
}
