"""A certificate authority whose certificates satisfy strict clients, such as aioquic."""

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

NOT_CRITICAL = (x509.SubjectAlternativeName, x509.ExtendedKeyUsage)
"""trustme marks these extensions as critical, which the rules of the Web PKI forbid."""


class WebAuthority(trustme.CA):
    def issue_cert(self, *identities, **options):
        issued = super().issue_cert(*identities, **options)
        old = x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes())
        validity = old.not_valid_before_utc.replace(tzinfo=None), old.not_valid_after_utc.replace(tzinfo=None)
        new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number, *validity)
        for one in old.extensions:
            new = new.add_extension(one.value, critical=one.critical and not isinstance(one.value, NOT_CRITICAL))
        signed = new.sign(serialization.load_pem_private_key(self.private_key_pem.bytes(), None), hashes.SHA256())
        return trustme.LeafCert(issued.private_key_pem.bytes(), signed.public_bytes(serialization.Encoding.PEM), [])
