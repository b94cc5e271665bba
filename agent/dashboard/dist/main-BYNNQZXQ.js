import{d as r,ea as o,me as e,sb as m}from"/assets/chunk-MTKUYUWZ.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
