import type { IdentifiedBuild } from '../../compile/summary.ts';
import type { TokenQuestions } from '../../io/rank0.ts';
import { type ComputeHandlers, ComputeLink } from '../compute/link.ts';
import type { Context } from '../context.ts';
import { withMemoryCache } from './executables.ts';
import type { Rank0 } from './rank0.ts';

/**
 * A compute thread that starts building the model before the rank has joined an attempt. For example, it builds while
 * the rank waits for a lost peer to be replaced. The thread's requests and events are held back until {@link attach}.
 */
export class EarlyBuild {
  readonly compute: ComputeLink;
  readonly building: Promise<IdentifiedBuild>;
  readonly #attached = Promise.withResolvers<
    Rank0 & TokenQuestions & Pick<ComputeHandlers, 'onNotice' | 'onFailure'>
  >();
  readonly attach = this.#attached.resolve;

  /** @param executables compiled executables from earlier attempts, by cache key */
  constructor({ config, engine, settings, engineWarnings }: Context, executables: Map<string, Uint8Array>) {
    const { promise: attached } = this.#attached;
    const store = attached.then((rank0) => rank0.executables);
    this.compute = new ComputeLink(new URL('../compute/thread.ts', import.meta.url), {
      executables: withMemoryCache(executables, store),
      answers: attached,
      onNotice: (notice) => void attached.then(({ onNotice }) => onNotice(notice)),
      onFailure: (error) => void attached.then(({ onFailure }) => onFailure(error)),
    });
    this.building = this.compute.build({ config, engine, settings, engineWarnings });
  }
}
