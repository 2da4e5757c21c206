/** Signals within this interval count as one Ctrl-C, because the terminal, npm and hayate.js each send a signal. */
const debounceMs = 500;

export type Interrupt = 'SIGINT' | 'SIGTERM' | 'SIGHUP';

interface SignalSource {
  on(signal: Interrupt, listener: () => void): unknown;
}

/** Returns a controller that aborts when any of `signals` arrives. If a second signal arrives, calls `forceExit`. */
export function abortOnInterrupt(
  source: SignalSource,
  signals: readonly Interrupt[],
  now: () => number,
  forceExit: () => void,
): AbortController {
  const controller = new AbortController();
  let firstMs: number | undefined;
  const onSignal = () => {
    firstMs ??= now();
    controller.abort();
    if (now() - firstMs > debounceMs) forceExit();
  };
  for (const signal of signals) source.on(signal, onSignal);
  return controller;
}
