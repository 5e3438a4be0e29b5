// @ts-check
// Scrolling that follows new output until the user scrolls up.

/** Pixels from the end within which a box counts as scrolled to its end. */
const TOLERANCE = 8;

export class Follower {
  isFollowing = true;
  #top = 0;

  /** @param {Element} box Scrolled to its end, unless the user has left it. */
  update(box) {
    if (!this.isFollowing) return;
    box.scrollTop = box.scrollHeight;
    this.#top = box.scrollTop;
  }

  /** @param {any} event A resize also causes one, but does not move the box up. */
  onscroll = ({ target: { scrollHeight, scrollTop, clientHeight } }) => {
    this.isFollowing = scrollHeight - scrollTop - clientHeight < TOLERANCE || (this.isFollowing && scrollTop >= this.#top);
  };
}
