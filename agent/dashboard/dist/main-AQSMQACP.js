import{Dd as e,ba as o,bb as m,e as r}from"/assets/chunk-5N4RPMK7.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
