// The login that survives a reload. IndexedDB is the only storage that can hold a non-extractable key,
// and it belongs to the console's origin alone.

/**
 * @typedef {object} Login
 * @property {string} accessKey
 * @property {CryptoKey | null} commandKey
 * @property {CryptoKey | null} s3Key
 * @property {number | null} expiresMs Null for an access key.
 */

/** @template T @param {IDBRequest<T>} request @returns {Promise<T>} */
const resultOf = request => new Promise((resolve, reject) => {
  request.onsuccess = () => resolve(request.result);
  request.onerror = () => reject(request.error);
});

/**
 * Returns after the commit. If the browser denies storage, the login lasts until the next reload.
 * @param {(store: IDBObjectStore) => IDBRequest} work
 */
async function transact(work) {
  try {
    const opening = indexedDB.open("trousseau");
    opening.onupgradeneeded = () => opening.result.createObjectStore("session");
    const database = await resultOf(opening), transaction = database.transaction("session", "readwrite");
    const request = work(transaction.objectStore("session"));
    await new Promise(done => { transaction.oncomplete = transaction.onabort = done; });
    database.close();
    return request.result;
  } catch {
    return undefined;
  }
}

/** @returns {Promise<Login | undefined>} */
export const loadLogin = () => transact(store => store.get("login"));

/** @param {Login} login */
export const storeLogin = login => transact(store => store.put(login, "login"));

/** Another tab may have stored a newer login, which stays. @param {string} accessKey */
export async function deleteLogin(accessKey) {
  if ((await loadLogin())?.accessKey === accessKey) await transact(store => store.delete("login"));
}
