/** Favourite and recently visited pages. `Identity.store` decides where they are kept. */

import { identity } from "./access/identity.svelte";

export interface Favourite {
  address: string;
  title: string;
}

const RECENT_MAX = 8;

class PlaceList {
  #saves = $state(0);

  constructor(readonly name: string) {}

  get list(): Favourite[] {
    void this.#saves; // the store itself is not reactive
    try {
      return JSON.parse(identity().store(localStorage).get(this.name) ?? "[]");
    } catch {
      return [];
    }
  }

  has(address: string): boolean {
    return this.list.some((each) => each.address === address);
  }

  save(list: Favourite[]): void {
    identity().store(localStorage).set(this.name, JSON.stringify(list));
    this.#saves++;
  }
}

export const favourites = new PlaceList("registry.favourites");
export const recent = new PlaceList("registry.recent");

export function toggle(place: Favourite): void {
  const others = favourites.list.filter((each) => each.address !== place.address);
  favourites.save(favourites.has(place.address) ? others : [...others, place]);
}

export function visited(place: Favourite): void {
  const others = recent.list.filter((each) => each.address !== place.address);
  recent.save([place, ...others].slice(0, RECENT_MAX));
}
