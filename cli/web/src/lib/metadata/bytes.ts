export type Bytes = Uint8Array<ArrayBuffer>;

export const bytesOf = (text: string): Bytes => Uint8Array.from(text, (char) => char.charCodeAt(0));

export const textAt = (data: Bytes, at: number, length: number): string =>
  String.fromCharCode(...data.subarray(at, at + length));

export const viewOf = (data: Bytes): DataView =>
  new DataView(data.buffer, data.byteOffset, data.length);
