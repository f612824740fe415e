import { PlainError } from "../errors.ts";

/** A photo or video was not cleaned, so it can only be sent as the original. */
export class Refusal extends PlainError {
  constructor(cause: string) {
    super(
      `The place and time cannot be removed: ${cause}. Convert the file to JPEG or MP4, or send the original.`,
    );
  }
}

export const damaged = (): Refusal => new Refusal("the file is damaged or incomplete");

/** `formats` is in the plural. */
export const unsupported = (formats: string): Refusal =>
  new Refusal(`the app cannot clean ${formats}`);
