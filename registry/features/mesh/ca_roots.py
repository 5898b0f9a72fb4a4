"""`/v1/connect/ca/roots`: serves the CA of `auto_encrypt` where Consul's clients expect it."""

from typing import TypedDict

from registry.calls.credentials import NO_ISSUER, AuthorityCall
from registry.http.api import ApiRequest, ApiResponse, Parts, Routes, index_headers
from registry.http.operations import ANY_TOKEN, TEXT, ErrorResponse, QueryFlag, indexed, rejections
from registry.http.reads import ask, read_response
from registry.http.requests.params import READ
from registry.state.authority import GetAuthorityCertificate

routes = Routes()

_PEM_MEDIA = "application/pem-certificate-chain"
_PEM = QueryFlag("pem", "Return only the certificate, in PEM form.")
_NOT_IN_USE = ErrorResponse(404)
_TIME = "%Y-%m-%dT%H:%M:%SZ"


class CaRootObject(TypedDict):
    ID: str
    Name: str
    NotBefore: str
    NotAfter: str
    RootCert: str
    IntermediateCerts: None
    Active: bool


class CaRootsObject(TypedDict):
    ActiveRootID: str
    TrustDomain: str  # empty: the certificates have no SPIFFE names
    Roots: list[CaRootObject]


_PARTS: Parts = (
    *READ,
    _PEM,
    _NOT_IN_USE,
    *rejections(NO_ISSUER),
    indexed(CaRootsObject),
    indexed(TEXT, media=_PEM_MEDIA),
)


@routes.get("/v1/connect/ca/roots", *_PARTS)
async def roots(request: ApiRequest) -> ApiResponse:
    """Return the certificate authority that signs the certificates of `auto_encrypt`."""
    query = GetAuthorityCertificate()
    created = ""
    if (await ask(request, query, at_once=True)).value is None:
        auto = request.agent.config.auto_encrypt
        if not (auto.tls or auto.allow_tls):
            raise _NOT_IN_USE.error()
        created = await request.caller.ask(AuthorityCall())
    meta = await ask(request, query)
    certificate = meta.value or created  # a stale read may lack the new authority
    if _PEM.of(request):
        return ApiResponse(200, certificate.encode(), _PEM_MEDIA, index_headers(meta))
    return read_response(query, meta, _roots_object(certificate))


@routes.get("/v1/agent/connect/ca/roots", ANY_TOKEN, *_PARTS)
async def agent_roots(request: ApiRequest) -> ApiResponse:
    """Return the certificate authority of `auto_encrypt`, like `/v1/connect/ca/roots`."""
    return await roots(request)


def _roots_object(text: str) -> CaRootsObject:
    from cryptography import x509  # imported here, because it loads slowly
    from cryptography.hazmat.primitives.hashes import SHA1

    certificate = x509.load_pem_x509_certificate(text.encode())
    root: CaRootObject = {
        "ID": certificate.fingerprint(SHA1()).hex(":"),
        "Name": certificate.subject.rfc4514_string().removeprefix("CN="),
        "NotBefore": certificate.not_valid_before_utc.strftime(_TIME),
        "NotAfter": certificate.not_valid_after_utc.strftime(_TIME),
        "RootCert": text,
        "IntermediateCerts": None,
        "Active": True,
    }
    return {"ActiveRootID": root["ID"], "TrustDomain": "", "Roots": [root]}
