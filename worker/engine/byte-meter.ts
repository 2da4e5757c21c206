/** Tracks the current and peak size of live buffers. */
export class ByteMeter {
  live = 0;
  peak = 0;

  allocate(bytes: number): void {
    this.live += bytes;
    if (this.live > this.peak) this.peak = this.live;
  }

  /** Records scratch memory that exists only while a kernel runs. */
  recordScratch(bytes: number): void {
    this.allocate(bytes);
    this.release(bytes);
  }

  release(bytes: number): void {
    this.live -= bytes;
  }
}
