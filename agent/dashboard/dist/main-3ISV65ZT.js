import{Dd as e,ba as o,bb as m,e as r}from"/assets/chunk-2KPWS3MU.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
